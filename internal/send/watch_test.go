package send_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A batch that hangs is not sent again once a command in it is unwanted. The others are.
func TestAsyncCommandIsResentWithoutItsBatch(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		s.Link.FailNext(1, redistest.Dropped)
		brief, cancel := context.WithTimeout(t.Context(), 100*ms)
		defer cancel()
		results := make(chan send.Result, 1)
		p.SendAsync(brief, send.Echo("unwanted"), ms, func(send.Result) {})
		p.SendAsync(t.Context(), send.Echo("wanted"), ms, func(r send.Result) { results <- r })
		began := time.Now()
		if r := <-results; r.Reply != "wanted" || time.Since(began) > time.Second {
			t.Errorf("got %v after %v", r, time.Since(began))
		}
	})
}

// starved returns the Pipelines of a client whose main pool is full. Commands that are sent with
// direct go into pipelines of their own.
func starved(t *testing.T, s *redistest.Server) (direct send.Client, p send.Sender) {
	client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
	direct = send.Direct(client)
	if err := direct.Send(t.Context(), send.Echo("lock")).Err; err != nil {
		t.Fatal(err)
	}
	conn := client.Conn()
	conn.Ping(t.Context())
	t.Cleanup(func() { _ = conn.Close() })
	return direct, direct.NewPipeline()
}

// A queue that had to wait for the pipelines of another goes on with their first reply.
func TestReplyResumesOtherQueues(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		direct, p := starved(t, s)
		s.Link.Freeze()
		for range send.MaxSilent {
			go direct.Send(t.Context(), send.Echo("lock"))
		}
		s.WaitIdle()
		time.AfterFunc(ms, s.Link.Thaw)
		began := time.Now()
		if err := p.Send(t.Context(), send.Echo("lock")).Err; err != nil || time.Since(began) != ms {
			t.Errorf("got %v after %v, want a reply after %v", err, time.Since(began), ms)
		}
	})
}

// Pipelines hang, and their callers leave before they are overdue. Later ones wait for a check.
func TestAbandonedPipelinesAreChecked(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		direct, p := starved(t, s)
		s.Link.FailNext(send.MaxSilent, redistest.Dropped)
		brief, cancel := context.WithTimeout(t.Context(), 100*ms)
		defer cancel()
		for range send.MaxSilent {
			go direct.Send(brief, send.Echo("lock"))
		}
		s.WaitIdle()
		began := time.Now()
		err := p.Send(t.Context(), send.Echo("lock")).Err
		if took := time.Since(began); err != nil || took != 530*ms {
			t.Errorf("got %v after %v, want a reply after the check", err, took)
		}
	})
}
