package contract_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A pooledContext is reused once its call has returned, as a *gin.Context is.
type pooledContext struct {
	ctx    context.Context
	t      *testing.T
	reused atomic.Bool
}

func (c *pooledContext) use(method string) context.Context {
	if c.reused.Load() {
		c.t.Errorf("%s is called after the call has returned", method)
	}
	return c.ctx
}

func (c *pooledContext) Deadline() (time.Time, bool) { return c.use("Deadline").Deadline() }
func (c *pooledContext) Done() <-chan struct{}       { return c.use("Done").Done() }
func (c *pooledContext) Err() error                  { return c.use("Err").Err() }
func (c *pooledContext) Value(key any) any           { return c.use("Value").Value(key) }

// tracing adds a hook to client that reads a value before and after each command. It counts the
// commands that have had one.
func tracing(client *redis.Client, traced *atomic.Int64) *redis.Client {
	around := func(ctx context.Context, next func() error) error {
		if ctx.Value(traceKey{}) != nil {
			traced.Add(1)
		}
		defer ctx.Value(traceKey{})
		return next()
	}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			return around(ctx, func() error { return next(ctx, cmd) })
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			return around(ctx, func() error { return next(ctx, cmds) })
		},
	})
	return client
}

// wantContextLeftAlone makes call while Redis is slow, so that its requests outlive it.
func wantContextLeftAlone(
	t *testing.T, s *redistest.Server, traced *atomic.Int64, call contextCall,
) {
	t.Helper()
	before := traced.Load()
	ctx := context.WithValue(deadlineIn(t, 100*time.Millisecond), traceKey{}, "trace")
	pooled := &pooledContext{ctx: ctx, t: t}
	s.Link.Freeze()
	_ = call(pooled)
	pooled.reused.Store(true)
	s.Link.Thaw()
	time.Sleep(2 * time.Second)
	if traced.Load() == before {
		t.Error("the hook has seen no value during the call")
	}
}

func TestLockingLeavesAPooledContextAlone(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		var traced atomic.Int64
		l := newLock(tracing(s.Client(), &traced), silently)
		mustMatch(t, l.lock(t.Context()), nil)
		for _, call := range []contextCall{l.unlock, l.lock, l.tryErr} {
			wantContextLeftAlone(t, s, &traced, call)
		}
	})
}

func TestOtherCallsLeaveAPooledContextAlone(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var traced atomic.Int64
		client := tracing(s.Client(), &traced)
		k := warlock.NewKeyed(client, "k:", time.Hour, silently, warlock.WithRetention(time.Hour))
		held := mustAcquire(t, client)
		defer held.Release(t.Context())
		retain := func(ctx context.Context) error {
			s.Link.Thaw()
			for range 3 {
				mustMatch(t, k.Do(t.Context(), "retained", noWork), nil)
				time.Sleep(time.Millisecond)
			}
			s.Link.Freeze()
			return k.Yield(ctx)
		}
		for _, call := range []contextCall{
			lockAllCall(k, "a", "b"),
			lockAllCall(k.WithMaxWait(time.Millisecond), "a", "b"),
			func(ctx context.Context) error {
				s.Link.Thaw()
				return k.DoAll(ctx, []string{"c", "d"}, withoutContext(s.Link.Freeze))
			},
			retain,
			func(ctx context.Context) error { return held.Extend(ctx, time.Hour) },
			func(ctx context.Context) error { return warlock.Extend(ctx, client, "e", "id", time.Hour) },
			func(ctx context.Context) error { return warlock.Release(ctx, client, "e", "id") },
			func(ctx context.Context) error {
				_, err := warlock.Inspect(ctx, client, locktest.Key)
				return err
			},
			func(ctx context.Context) error {
				_, err := firstOf(warlock.List(ctx, client, ""))
				return err
			},
		} {
			wantContextLeftAlone(t, s, &traced, call)
		}
	})
}

// A quorum's calls return once a majority has replied.
func TestQuorumLeavesAPooledContextAlone(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var traced atomic.Int64
		var clients []redis.UniversalClient
		for _, s := range startACLQuorum(t, s) {
			clients = append(clients, tracing(s.Client(), &traced))
		}
		m := warlock.NewQuorumMutex(clients, locktest.Key, locktest.LongTTL, silently)
		locktest.Lock(t, m)
		extend := func(ctx context.Context) error { return m.Lease().Extend(ctx, locktest.LongTTL) }
		wantContextLeftAlone(t, s, &traced, extend)
		wantContextLeftAlone(t, s, &traced, m.UnlockContext)
	})
}

// An observer gets the caller's own context, so it may read the values later.
func TestObserversKeepTheCallersValues(t *testing.T) {
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		var seen contextRecorder
		do := newDo(s.Client(), warlock.WithObserver(&seen))
		mustMatch(t, do(context.WithValue(t.Context(), traceKey{}, "trace"), noWork), nil)
		for _, ctx := range seen {
			if ctx.Value(traceKey{}) == nil {
				t.Error("the context of an event has lost its values")
			}
		}
		if len(seen) < 2 {
			t.Errorf("got %d events", len(seen))
		}
	})
}

type contextRecorder []context.Context

func (r *contextRecorder) Observe(ctx context.Context, _ warlock.Event) { *r = append(*r, ctx) }
