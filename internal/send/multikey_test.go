package send_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// acquireBatch acquires keys in one batch group. Each must be granted.
func acquireBatch(t *testing.T, p *send.Pipeline, id string, keys ...string) {
	t.Helper()
	ctx, leave := send.NewBatchGroup(t.Context(), len(keys))
	var all sync.WaitGroup
	for _, key := range keys {
		l := pipelined(t, p, key)
		all.Go(func() {
			defer leave()
			g, err := l.Acquire(ctx, protocol.Request{ID: id, TTL: anHour})
			if err != nil || !g.Granted {
				t.Errorf("acquire of %s: %+v, %v", key, g, err)
			}
		})
	}
	all.Wait()
}

// Renewals are sent without further delay once they fill a batch.
func TestFullRenewalBatchIsSentAtOnce(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		p.SetMaxDelay(never)
		var answered sync.WaitGroup
		for i := range send.MaxBatch {
			key := fmt.Sprint("lock:", i)
			s.Do("SET", key, holder, "PX", 60000)
			answered.Add(1)
			renewal := protocol.Renewal{ID: holder, TTL: 100 * never}
			pipelined(t, p, key).RenewAsync(t.Context(), renewal, func(_ bool, err error) {
				if err != nil {
					t.Errorf("renewal of %s: %v", key, err)
				}
				answered.Done()
			})
		}
		began := time.Now()
		answered.Wait()
		if time.Since(began) != 0 {
			t.Errorf("the batch waited for %v", time.Since(began))
		}
	})
}

// A member that neither sends nor leaves delays its batch group only briefly.
func TestBatchGroupDoesNotWaitLong(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := send.NewPipeline(s.Client())
		warm(t, p)
		ctx, leave := send.NewBatchGroup(t.Context(), 2)
		l, began := pipelined(t, p, "lock"), time.Now()
		g, err := l.Acquire(ctx, request)
		if err != nil || !g.Granted || time.Since(began) != send.GroupDelay {
			t.Errorf("acquire: %+v, %v, after %v", g, err, time.Since(began))
		}
		leave()
		leave()
		grant(t, pipelined(t, p, "later"))
		if g, err := l.Acquire(ctx, request); err != nil || !g.Granted {
			t.Errorf("acquire after all have left: %+v, %v", g, err)
		}
	})
}

// A request that the MultiKey script handled returns while the ones that it
// skipped are still in flight.
func TestServedRequestsDoNotWaitForOthers(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		acquireBatch(t, p, holder, "free", "taken") // sets the fences
		s.Do("DEL", "free")
		time.Sleep(time.Millisecond)
		const readers = "warlock:readers" // a value that the script skips
		s.Do("SET", "taken", readers, "PX", 60000)
		held := make(chan struct{})
		client.AddHook(redistest.Hook{
			Pipeline: func(
				ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
			) error {
				if redistest.IsScript(cmds[0]) && countRequests(cmds) == 1 {
					<-held
				}
				return next(ctx, cmds)
			},
		})
		ctx, leave := send.NewBatchGroup(t.Context(), 2)
		refused := make(chan protocol.AcquireReply, 1)
		l := pipelined(t, p, "taken")
		go func() {
			defer leave()
			g, err := l.Acquire(ctx, request)
			if err != nil {
				t.Error(err)
			}
			refused <- g
		}()
		g, err := pipelined(t, p, "free").Acquire(ctx, request)
		if err != nil || !g.Granted {
			t.Errorf("acquire of a free lock: %+v, %v", g, err)
		}
		leave()
		s.WaitIdle()
		if len(refused) > 0 {
			t.Error("the other request was not held up")
		}
		close(held)
		if g := <-refused; g.Granted || g.Holder != readers || g.Remaining > time.Minute {
			t.Errorf("acquire of a lock that is taken: %+v", g)
		}
	})
}

// A renewal queued at the hard limit is sent once the stuck batches finish,
// even if nothing else is sent.
func TestRenewalBehindStuckBatchesIsSent(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p, g := gated(t, s.Client(roomyPipelinePool))
		g.stuck = make(chan struct{})
		groups := []*sync.WaitGroup{occupy(t, p, g)}
		for i := send.SoftLimit; i < send.HardLimit; i++ { // one batch each
			groups = append(groups, acquireAll(t, p, i, i+1))
			batches := i - send.SoftLimit + 1
			sent := func() bool { return len(g.sizes()) == batches }
			redistest.After(t, send.MaxDelay, sent, "the batch is sent")
		}
		s.Do("SET", "held", holder, "PX", 60000)
		answered := make(chan error, 1)
		pipelined(t, p, "held").RenewAsync(t.Context(), protocol.Renewal{ID: holder, TTL: anHour},
			func(_ bool, err error) { answered <- err })
		time.Sleep(2 * send.MaxDelay) // its timer fires at the hard limit
		close(g.stuck)
		close(g.opened)
		for _, group := range groups {
			group.Wait()
		}
		redistest.Within(t, send.MaxDelay, func() bool { return len(answered) > 0 }, "the renewal")
		if err := <-answered; err != nil {
			t.Error(err)
		}
	})
}

// A renewal waits for a batch for at most 1% of its TTL, whatever maxDelay is.
func TestRenewalWaitsForAShareOfItsTTL(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := send.NewPipeline(s.Client())
		p.SetMaxDelay(never)
		s.Do("SET", "held", holder, "PX", 60000)
		answered := make(chan error, 1)
		renewal := protocol.Renewal{ID: holder, TTL: time.Second}
		pipelined(t, p, "held").RenewAsync(t.Context(), renewal,
			func(_ bool, err error) { answered <- err })
		redistest.After(t, time.Second/100, func() bool { return len(answered) > 0 }, "the renewal")
		if err := <-answered; err != nil {
			t.Error(err)
		}
	})
}
