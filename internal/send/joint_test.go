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
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// take acquires locks together, each of which must be granted.
func take(t *testing.T, p *send.Pipeline, id string, keys ...string) {
	t.Helper()
	ctx, gathering := send.NewBatchGroup(t.Context(), len(keys))
	var all sync.WaitGroup
	for _, key := range keys {
		l := pipelined(t, p, key)
		all.Go(func() {
			defer gathering.Leave()
			g, err := l.Acquire(ctx, protocol.Request{ID: id, TTL: anHour})
			if err != nil || !g.Granted {
				t.Errorf("acquire of %s: %+v, %v", key, g, err)
			}
		})
	}
	all.Wait()
}

// Renewals go when there are as many as a batch has, though they would wait for
// longer.
func TestRenewalsGoInFullBatches(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		p.SetLinger(never)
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
		if answered.Wait(); time.Since(began) != 0 {
			t.Errorf("the batch waited for %v", time.Since(began))
		}
	})
}

// A member of a gathering that neither sends nor leaves holds the others up for
// a short time only.
func TestGatheringDoesNotWaitLong(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := send.NewPipeline(s.Client())
		warm(t, p)
		ctx, gathering := send.NewBatchGroup(t.Context(), 2)
		l, began := pipelined(t, p, "lock"), time.Now()
		g, err := l.Acquire(ctx, protocol.Request{ID: holder, TTL: anHour})
		if err != nil || !g.Granted || time.Since(began) != send.GatherTimeout {
			t.Errorf("acquire: %+v, %v, after %v", g, err, time.Since(began))
		}
		gathering.Leave()
		gathering.Leave()
		grant(t, pipelined(t, p, "later"))
		if g, err := l.Acquire(ctx, protocol.Request{ID: holder, TTL: anHour}); err != nil || !g.Granted {
			t.Errorf("acquire after all have left: %+v, %v", g, err)
		}
	})
}

// A request that the script has served is answered, while the requests that the
// script has left are still under way.
func TestServedRequestsDoNotWaitForOthers(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		p := send.NewPipeline(client)
		take(t, p, holder, "warm:1", "warm:2")
		s.Do("SET", "taken", "another", "PX", 60000)
		held := make(chan struct{})
		client.AddHook(redistest.Hook{
			Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
				if redistest.IsScript(cmds[0]) && requestsOf(cmds) == 1 {
					<-held
				}
				return next(ctx, cmds)
			},
		})
		ctx, gathering := send.NewBatchGroup(t.Context(), 2)
		refused := make(chan protocol.Grant, 1)
		l := pipelined(t, p, "taken")
		go func() {
			defer gathering.Leave()
			g, err := l.Acquire(ctx, protocol.Request{ID: holder, TTL: anHour})
			if err != nil {
				t.Error(err)
			}
			refused <- g
		}()
		g, err := pipelined(t, p, "free").Acquire(ctx, protocol.Request{ID: holder, TTL: anHour})
		if err != nil || !g.Granted {
			t.Errorf("acquire of a free lock: %+v, %v", g, err)
		}
		gathering.Leave()
		select {
		case g := <-refused:
			t.Errorf("the other request was not held up: %+v", g)
		default:
		}
		close(held)
		if g := <-refused; g.Granted || g.Holder != "another" || g.Remaining > time.Minute {
			t.Errorf("acquire of a lock that is taken: %+v", g)
		}
	})
}

// A renewal that waits while as many batches are under way as may be, all stuck,
// goes when they are done, though nothing else is sent.
func TestRenewalBehindStuckBatchesGoes(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p, g := gated(t, s.Client())
		g.stuck = make(chan struct{})
		groups := []*sync.WaitGroup{occupy(t, p, g)}
		for i := send.SoftLimit; i < send.HardLimit; i++ { // each in a batch of its own
			groups = append(groups, acquireAll(t, p, i, i+1))
			batches := i - send.SoftLimit + 1
			redistest.After(t, send.Linger, func() bool { return len(g.sizes()) == batches }, "it goes")
		}
		s.Do("SET", "held", holder, "PX", 60000)
		answered := make(chan error, 1)
		pipelined(t, p, "held").RenewAsync(t.Context(), protocol.Renewal{ID: holder, TTL: anHour},
			func(_ bool, err error) { answered <- err })
		time.Sleep(2 * send.Linger) // its timer finds no room for a batch
		close(g.stuck)
		close(g.opened)
		for _, group := range groups {
			group.Wait()
		}
		if err := locktest.WaitBy(t, send.Linger, answered, "the renewal"); err != nil {
			t.Error(err)
		}
	})
}

// A renewal waits for others for a hundredth of its ttl, however long others may
// wait.
func TestRenewalWaitsForAShareOfItsTTL(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		p := send.NewPipeline(s.Client())
		p.SetLinger(never)
		s.Do("SET", "held", holder, "PX", 60000)
		answered := make(chan error, 1)
		pipelined(t, p, "held").RenewAsync(t.Context(), protocol.Renewal{ID: holder, TTL: time.Second},
			func(_ bool, err error) { answered <- err })
		if err := locktest.WaitExactly(t, time.Second/100, answered, "the renewal"); err != nil {
			t.Error(err)
		}
	})
}
