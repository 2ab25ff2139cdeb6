package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	nestedTTL       = 3 * time.Second
	deadlockWarning = "while holding another lock"
)

// A nester is one process. It locks with a Keyed or by key.
type nester struct {
	client *redis.Client
	keyed  *warlock.Keyed
	log    *redistest.Log
	opts   []warlock.Option
}

func newNester(s *redistest.Server, opts ...warlock.Option) *nester {
	n := &nester{client: s.Client(), log: new(redistest.Log)}
	n.opts = append(opts, warlock.WithLogger(n.log.Logger()))
	n.keyed = warlock.NewKeyed(n.client, locktest.Prefix, nestedTTL, n.opts...)
	return n
}

// A nesting locks id, calls inner with the context that it has, and unlocks id.
type nesting func(n *nester, ctx context.Context, id string, inner contextCall) error

func (n *nester) lock(ctx context.Context, id string, inner contextCall) error {
	if err := n.keyed.LockContext(ctx, id); err != nil {
		return err
	}
	defer n.keyed.Unlock(id)
	return inner(ctx)
}

func (n *nester) read(ctx context.Context, id string, inner contextCall) error {
	if err := n.keyed.RLockContext(ctx, id); err != nil {
		return err
	}
	defer n.keyed.RUnlock(id)
	return inner(ctx)
}

func (n *nester) watchLease(ctx context.Context, id string, inner contextCall) error {
	return n.lock(ctx, id, func(context.Context) error {
		return withContextOf(ctx, n.keyed.Lease(id).Context(), inner)
	})
}

func (n *nester) lockAll(ctx context.Context, id string, inner contextCall) error {
	unlock, err := n.keyed.LockAll(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	return inner(ctx)
}

func (n *nester) do(ctx context.Context, id string, inner contextCall) error {
	return n.keyed.Do(ctx, id, inner)
}

func (n *nester) doAll(ctx context.Context, id string, inner contextCall) error {
	return n.keyed.DoAll(ctx, []string{id}, inner)
}

func (n *nester) doByKey(ctx context.Context, id string, inner contextCall) error {
	return warlock.Do(ctx, n.client, locktest.Prefix+id, nestedTTL, inner, n.opts...)
}

func (n *nester) readByKey(ctx context.Context, id string, inner contextCall) error {
	opts := append([]warlock.Option{warlock.WithShared()}, n.opts...)
	return warlock.Do(ctx, n.client, locktest.Prefix+id, nestedTTL, inner, opts...)
}

func (n *nester) mutex(ctx context.Context, id string, inner contextCall) error {
	return warlock.NewMutex(n.client, locktest.Prefix+id, nestedTTL, n.opts...).Do(ctx, inner)
}

func (n *nester) acquire(ctx context.Context, id string, inner contextCall) error {
	l, err := warlock.Acquire(ctx, n.client, locktest.Prefix+id, nestedTTL, n.opts...)
	if err != nil {
		return err
	}
	defer l.Release(ctx)
	return withContextOf(ctx, l.Context(), inner)
}

// withContextOf calls inner with a context that derives from the lease's, and also ends with ctx.
func withContextOf(ctx, lease context.Context, inner contextCall) error {
	both, cancel := context.WithCancel(lease)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	return inner(both)
}

func untilDone(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

// Two processes lock two IDs in opposite orders. Each warns once, after a TTL.
func TestDeadlockIsLogged(t *testing.T) {
	cases := map[string]struct{ outer, inner nesting }{
		"Lease.Context": {(*nester).watchLease, (*nester).mutex},
		"Keyed.Do":      {(*nester).do, (*nester).do},
		"DoAll":         {(*nester).doAll, (*nester).doAll},
		"Do":            {(*nester).doByKey, (*nester).doByKey},
		"WithShared":    {(*nester).doByKey, (*nester).readByKey},
		"Mutex.Do":      {(*nester).mutex, (*nester).mutex},
		"Acquire":       {(*nester).acquire, (*nester).acquire},
	}
	for name, c := range redistest.Sample(cases, "Lease.Context", "Keyed.Do") {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				testDeadlock(t, s, c.outer, c.inner)
			})
		})
	}
}

func testDeadlock(t *testing.T, s *redistest.Server, outer, inner nesting) {
	ids := []string{"a", "b"}
	processes := []*nester{newNester(s), newNester(s)}
	for i, n := range processes {
		goCall(t.Context(), func(ctx context.Context) error {
			return outer(n, ctx, ids[i], func(ctx context.Context) error {
				time.Sleep(time.Millisecond)
				return inner(n, ctx, ids[1-i], noWork)
			})
		})
	}
	for _, step := range []struct {
		sleep time.Duration
		lines int
	}{{nestedTTL, 0}, {time.Millisecond, 1}, {time.Minute, 1}} {
		time.Sleep(step.sleep)
		s.WaitIdle()
		for _, n := range processes {
			if n.log.Count("\n") != step.lines || n.log.Count(deadlockWarning) != step.lines {
				t.Fatalf("want %d warnings, got:\n%s", step.lines, n.log)
			}
		}
	}
	locktest.Contains(t, processes[0].log.String(), "key=invoice:b", "holding=invoice:a")
}

// Each of two processes leads one shard, and stands by for the other on another goroutine.
func TestStandbyThatLeadsElsewhereDoesNotWarn(t *testing.T) {
	leads := map[string]nesting{
		"Lease.Context": (*nester).watchLease, "Keyed.Do": (*nester).do, "Do": (*nester).doByKey,
		"Mutex.Do": (*nester).mutex, "Acquire": (*nester).acquire,
	}
	for name, lead := range redistest.Sample(leads, "Lease.Context", "Keyed.Do") {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				a, b := newNester(s), newNester(s)
				for _, c := range []struct {
					process *nester
					shard   string
				}{{a, "1"}, {b, "2"}, {a, "2"}, {b, "1"}} {
					locktest.Begin(t, func(ctx context.Context) error {
						return lead(c.process, ctx, c.shard, untilDone)
					})
				}
				time.Sleep(time.Minute)
				if log := a.log.String() + b.log.String(); log != "" {
					t.Errorf("got the log:\n%s", log)
				}
			})
		})
	}
}

// A long wait is no deadlock if the other locks were unlocked, or are held for less than a TTL.
func TestWaiterBesideShorterHoldsDoesNotWarn(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"released": nil, "retained": {warlock.WithRetention(time.Hour)},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				locktest.NewMutex(s, nestedTTL).Lock()
				n := newNester(s, opts...)
				mustMatch(t, n.do(t.Context(), "ended", func(ctx context.Context) error {
					detached, cancel := context.WithCancel(context.WithoutCancel(ctx))
					t.Cleanup(cancel)
					go n.lock(detached, locktest.ID, noWork)
					return nil
				}), nil)
				for range 20 {
					n.keyed.Lock("other")
					time.Sleep(nestedTTL * 9 / 10)
					n.keyed.Unlock("other")
				}
				if log := n.log.String(); log != "" {
					t.Errorf("got the log:\n%s", log)
				}
			})
		})
	}
}

// The first waiter is a standby. The warning comes when a later one holds another lock.
func TestDeadlockBehindAStandbyIsLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, nestedTTL).Lock()
		n := newNester(s)
		wait := func(ctx context.Context) error { return n.do(ctx, locktest.ID, noWork) }
		locktest.Begin(t, wait)
		time.Sleep(2*nestedTTL + time.Second)
		locktest.Begin(t, func(ctx context.Context) error { return n.do(ctx, "outer", wait) })
		time.Sleep(2 * nestedTTL)
		locktest.Contains(t, n.log.String(), deadlockWarning, "holding=invoice:outer")
	})
}

// DoAll holds the smaller IDs while it waits, but in an order that causes no deadlock.
func TestDoAllThatWaitsDoesNotWarn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewKeyed(s, nestedTTL).Lock("z")
		n := newNester(s)
		locktest.Begin(t, func(ctx context.Context) error {
			return n.keyed.DoAll(ctx, []string{"a", "z"}, noWork)
		})
		locktest.Begin(t, func(ctx context.Context) error { return n.do(ctx, "z", noWork) })
		time.Sleep(time.Minute)
		if log := n.log.String(); log != "" || n.keyed.Lease("a") == nil {
			t.Errorf("the first ID has the lease %v, and the log is:\n%s", n.keyed.Lease("a"), log)
		}
	})
}

// Three jobs lock one ID each, and two outlast the TTL. The one that waits holds nothing.
func TestWaiterBesideAnotherJobDoesNotWarn(t *testing.T) {
	for name, job := range map[string]nesting{
		"Lock": (*nester).lock, "RLock": (*nester).read, "LockAll": (*nester).lockAll,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				locktest.NewKeyed(s, nestedTTL).Lock("busy")
				n := newNester(s)
				for _, id := range []string{"free", "busy"} {
					locktest.Begin(t, func(ctx context.Context) error {
						return job(n, ctx, id, untilDone)
					})
				}
				time.Sleep(time.Minute)
				if log := n.log.String(); log != "" {
					t.Errorf("got the log:\n%s", log)
				}
			})
		})
	}
}
