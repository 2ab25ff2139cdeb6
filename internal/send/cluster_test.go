package send_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// onCluster runs test on a real cluster of one node. Which requests share a batch depends on
// timers, so a test that counts them needs virtual time.
func onCluster(t *testing.T, test func(t *testing.T, s *redistest.Server)) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		s.ServeAllSlots()
		test(t, s)
	}, redistest.NodeArgs...)
}

// scriptCounter counts MultiKey calls, and the requests in them.
type scriptCounter struct{ multiKey, merged atomic.Int64 }

func (p *scriptCounter) add(cmd redis.Cmder) {
	if n := redistest.MergedRequests(cmd); n > 0 {
		p.multiKey.Add(1)
		p.merged.Add(int64(n))
	}
}

// hook counts in both pools, because a batch uses the main one if a dial is slow.
func (p *scriptCounter) hook() redistest.Hook {
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			p.add(cmd)
			return next(ctx, cmd)
		},
		Pipeline: func(
			ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
		) error {
			for _, cmd := range cmds {
				p.add(cmd)
			}
			return next(ctx, cmds)
		},
	}
}

// On a cluster, only requests with the same hash tag share a MultiKey call.
func TestOneScriptPerTag(t *testing.T) {
	onCluster(t, func(t *testing.T, s *redistest.Server) {
		var count scriptCounter
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: []string{s.Addr},
			NewClient: func(*redis.Options) *redis.Client {
				c := s.Client()
				c.AddHook(count.hook())
				return c
			},
		})
		defer client.Close()
		p := send.NewPipeline(client)
		acquireBatch(t, p, holder, "{x}:0") // the first batch is never merged
		acquireBatch(t, p, holder, "{x}:1", "{x}:2", "{x}:3", "y:{x}", "{y}:1")
		if calls, requests := count.multiKey.Load(), count.merged.Load(); calls != 1 || requests != 4 {
			t.Errorf("%d multi-key scripts had %d requests, want 1 with 4", calls, requests)
		}
	})
}

// After a server rejects a cross-slot MultiKey call, requests are no longer merged.
func TestCrossSlotScript(t *testing.T) {
	onCluster(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		var count scriptCounter
		client.AddHook(count.hook())
		p := send.NewPipeline(client)
		for range 20 { // enough to make up for one skipped batch
			acquireBatch(t, p, holder, numbered("lock:", 5)...)
		}
		if multiKey := count.multiKey.Load(); multiKey != 1 {
			t.Errorf("got %d multi-key scripts, want 1", multiKey)
		}
	})
}

// On a cluster, requests are batched per node and follow a slot that moves.
func TestMovingSlot(t *testing.T) {
	redistest.SkipWithoutServer(t)
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: []string{a.Addr, b.Addr}, ReadTimeout: redistest.HangTimeout,
	})
	defer client.Close()
	p := send.NewPipeline(client)
	const n = 200
	acquireAll(t, p, numbered("lock:", n)).Wait()
	if onA, onB := a.Do("DBSIZE").(int64), b.Do("DBSIZE").(int64); onA == 0 || onB == 0 ||
		onA+onB != 2*n {
		t.Errorf("%d and %d keys on the nodes, want a lock and a fence for each, on both", onA, onB)
	}

	moving := numbered("{moving}:", n) // these share one slot
	each := func(what string, f func(l *protocol.Lock) error) {
		forEach(t, p, moving, func(l *protocol.Lock) {
			if err := f(l); err != nil {
				t.Errorf("%s of %s: %v", what, l.Key(), err)
			}
		}).Wait()
	}
	acquireAll(t, p, moving).Wait()
	from, to := a, b
	if slot := a.Do("CLUSTER", "KEYSLOT", "{moving}").(int64); slot > 8191 {
		from, to = b, a
	}
	redistest.MoveSlot(t, from, to, "{moving}", func() {
		each("renewal during the move", renewAsync)
	})
	each("renewal after the move", renewAsync)
	each("release", release)
}
