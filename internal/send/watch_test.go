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

// roomyPipelinePool keeps batches from pausing before they fill that pool.
func roomyPipelinePool(o *redis.Options) { o.PipelinePoolSize = 100 }

// hangPipelines starts as many pipelines as may go without a reply, on a client whose main pool is
// full. It returns the client's Sender for single commands, which must use pipelines too.
func hangPipelines(t *testing.T, s *redistest.Server, fault func()) send.Sender {
	client := s.Client(func(o *redis.Options) { o.PoolSize = 1 })
	direct := send.Direct(client)
	conn := client.Conn()
	conn.Ping(t.Context())
	t.Cleanup(func() { _ = conn.Close() })
	fault()
	for range hanging {
		direct.NewPipeline().SendAsync(t.Context(), send.Echo("lock"), 0, func(send.Result) {})
		s.WaitIdle()
	}
	return direct
}

const hanging = redis.DefaultPipelinePoolSize - 3

// The last connections for pipelines are kept until a reply or a check, and only briefly.
func TestPipelinesPauseBeforeTheyFillThePool(t *testing.T) {
	for name, c := range map[string]struct {
		fault func(*redistest.Link)
		took  time.Duration
	}{
		"a reply arrives": {took: ms, fault: func(l *redistest.Link) {
			l.Freeze()
			time.AfterFunc(ms, l.Thaw)
		}},
		"the connections are silent": {took: 40 * ms, fault: func(l *redistest.Link) {
			l.FailNext(hanging, redistest.Dropped)
		}},
		"the check hangs too": {took: 100 * ms, fault: func(l *redistest.Link) {
			l.FailNext(hanging+1, redistest.Dropped)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				direct := hangPipelines(t, s, func() { c.fault(s.Link) })
				began := time.Now()
				err := direct.Send(t.Context(), send.Echo("lock")).Err
				if took := time.Since(began); err != nil || took != c.took {
					t.Errorf("got %v after %v, want a reply after %v", err, took, c.took)
				}
			})
		})
	}
}

// They do not pause if the pool is too small for a reserve, or if a check would take too long.
func TestWhenPipelinesPause(t *testing.T) {
	for name, c := range map[string]struct {
		pool      int
		roundTrip time.Duration
		pauses    bool
	}{
		"at both limits": {pool: 6, roundTrip: 60 * ms, pauses: true},
		"a smaller pool": {pool: 5, roundTrip: 60 * ms},
		"farther away":   {pool: 6, roundTrip: 62 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Link.SetDelay(c.roundTrip / 2)
				client := s.Client(func(o *redis.Options) { o.PipelinePoolSize = c.pool })
				direct := send.Direct(client)
				for range 2 { // the second needs no handshake, and so measures the round trip
					mustSucceed(t, direct.Send(t.Context(), send.Echo("lock")).Err)
				}
				conn := client.Conn() // or the first command would use the idle connection
				defer conn.Close()
				conn.Ping(t.Context())
				s.Link.Freeze()
				defer s.Link.Thaw()
				for range c.pool - 2 {
					direct.NewPipeline().SendAsync(t.Context(), send.Echo("lock"), 0, func(send.Result) {})
					s.WaitIdle()
				}
				sent := int(client.PoolStats().PipelineStats.TotalConns)
				if paused := sent < c.pool-2; paused != c.pauses {
					t.Errorf("%d of %d pipelines were sent", sent, c.pool-2)
				}
			})
		})
	}
}

// The sweep's PINGs fill the pool for pipelines, and the main pool stays full. A copy must not
// queue for that.
func TestCopyWaitsForRoomAfterASweep(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(ms)
		client := s.Client(func(o *redis.Options) {
			o.PoolSize = 1
			o.PipelinePoolSize = 2
		})
		conn := client.Conn()
		defer conn.Close()
		conn.Ping(t.Context())
		direct := send.Direct(client)
		for range 2 { // opens both connections
			go direct.Send(t.Context(), send.Echo("lock"))
		}
		time.Sleep(time.Second)
		s.Link.Silence()
		began := time.Now()
		err := direct.Send(t.Context(), send.Echo("lock")).Err
		if took := time.Since(began); err != nil || took > 750*ms {
			t.Errorf("got %v after %v, want a reply once a PING has timed out", err, took)
		}
	})
}

// If a copy looked for room at the instant at which the PINGs fail, the scheduler would decide
// whether it finds any. TestCopyWaitsForRoomAfterASweep would notice that only by chance.
func TestCopyDoesNotLookForRoomAsPingsFail(t *testing.T) {
	if wait := send.MinPingTimeout - send.SweepTime; wait%send.StartInterval == 0 {
		t.Errorf("a copy looks every %v, and the PINGs fail after %v", send.StartInterval, wait)
	}
}
