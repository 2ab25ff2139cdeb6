package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// replicaWait is how long the server waits for replicas if the ttl is long.
const replicaWait = time.Second

var oneReplica = warlock.WithReplicas(1)

// eachReplicatedFace runs test with each face, which needs a replica and has one.
func eachReplicatedFace(t *testing.T, test func(*testing.T, *redistest.Server, locktest.Locker)) {
	for name, newFace := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Link.SetReplicas(1)
				loadLeaseScripts(t, s)
				test(t, s, newFace(s.Client(), locktest.LongTTL, oneReplica))
			})
		})
	}
}

// loadLeaseScripts has s cache the scripts that lock, renew and unlock. A request for an
// unknown script is sent twice, and each time has its own WAIT.
func loadLeaseScripts(t *testing.T, s *redistest.Server) {
	t.Helper()
	m := locktest.NewMutex(s, locktest.LongTTL)
	if err := locktest.Lock(t, m).Extend(t.Context(), locktest.LongTTL); err != nil {
		t.Fatal(err)
	}
	locktest.Unlock(t, m)
}

// notDurableAfter fails the test unless call returns ErrNotDurable after exactly d.
func notDurableAfter(t *testing.T, d time.Duration, call func(context.Context) error) error {
	t.Helper()
	done := locktest.Go(func() error { return call(t.Context()) })
	err := locktest.WaitExactly(t, d, done, "the call returns")
	if !errors.Is(err, warlock.ErrNotDurable) || errors.Is(err, warlock.ErrUnavailable) {
		t.Fatalf("got %v, want ErrNotDurable", err)
	}
	return err
}

// tryLockError returns a call of TryLockContext that must not get the lock.
func tryLockError(t *testing.T, f locktest.Locker) func(context.Context) error {
	return func(ctx context.Context) error {
		ok, err := f.TryLockContext(ctx)
		if ok {
			t.Error("TryLockContext got the lock")
		}
		return err
	}
}

// onWait calls f with each WAIT of client, after its reply.
func onWait(client *redis.Client, f func(wait redis.Cmder)) {
	client.AddHook(redistest.Hook{
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			err := next(ctx, cmds)
			for _, cmd := range cmds {
				if cmd.Name() == "wait" {
					f(cmd)
				}
			}
			return err
		},
	})
}

// countWaits counts the WAITs of client that have ended.
func countWaits(client *redis.Client) *atomic.Int64 {
	waits := new(atomic.Int64)
	onWait(client, func(redis.Cmder) { waits.Add(1) })
	return waits
}

// A client of a type of the user's own may send WAIT to another server than the lock's.
func TestReplicasNeedAKnownClient(t *testing.T) {
	client := wrapped{redistest.StartMini(t).Client()}
	for _, f := range []func(){
		func() { warlock.NewMutex(client, locktest.Key, locktest.LongTTL, oneReplica) },
		func() { warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, oneReplica) },
	} {
		locktest.Contains(t, locktest.PanicText(f),
			"warlock: WithReplicas", "wrapped", "*redis.ClusterClient")
	}
}

// Fault 76: without the replica, a call fails when its WAIT ends, and holds nothing.
func TestReplicaIsMissing(t *testing.T) {
	eachReplicatedFace(t, func(t *testing.T, s *redistest.Server, f locktest.Locker) {
		s.Link.SetReplicas(0)
		for _, call := range []func(context.Context) error{f.LockContext, tryLockError(t, f)} {
			err := notDurableAfter(t, replicaWait, call)
			locktest.Contains(t, err.Error(), `"invoice:42"`, "0 of 1 replicas")
			if f.Lease() != nil {
				t.Error("a lease is held")
			}
			locktest.AssertOnlyFences(t, s)
		}
		if f.TryLock() {
			t.Error("TryLock got the lock")
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// An acquisition returns as soon as the replica has it.
func TestReplicaIsLate(t *testing.T) {
	eachReplicatedFace(t, func(t *testing.T, s *redistest.Server, f locktest.Locker) {
		s.Link.SetReplicas(0)
		call := locktest.Begin(t, f.LockContext)
		time.Sleep(replicaWait - time.Millisecond)
		call.Blocked()
		s.Link.SetReplicas(1)
		call.Succeeds()
		locktest.MustUnlock(t, f)
	})
}

// Lock retries until the replica is back. Observers see one call.
func TestLockOutlastsAMissingReplica(t *testing.T) {
	for name, newFace := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Link.SetReplicas(0)
				loadLeaseScripts(t, s)
				n := new(locktest.Recorder)
				f := newFace(s.Client(), locktest.LongTTL, oneReplica, warlock.WithObserver(n))
				call := locktest.Begin(t, func(context.Context) error { f.Lock(); return nil })
				time.Sleep(replicaWait * 5 / 2) // into the third WAIT
				call.Blocked()
				s.Link.SetReplicas(1)
				call.Succeeds()
				f.Unlock()
				n.Want(t, "waiting, acquired by free, released")
			})
		})
	}
}

// The server waits for a sixth of the ttl, a second or half of the ReadTimeout, whichever is
// shortest. So missing replicas are not mistaken for a broken connection.
func TestHowLongReplicasAreWaitedFor(t *testing.T) {
	for _, c := range []struct{ ttl, read, want time.Duration }{
		{locktest.LongTTL, 100 * time.Millisecond, 50 * time.Millisecond},
		{locktest.LongTTL, -1, time.Second},
		{locktest.LongTTL, -2, time.Second},
		{3 * time.Second, 3 * time.Second, 500 * time.Millisecond},
	} {
		for _, contexts := range []bool{false, true} {
			t.Run(fmt.Sprint(c.ttl, c.read, contexts), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					s.Link.SetReplicas(0)
					client := s.Client(func(o *redis.Options) {
						o.ReadTimeout, o.ContextTimeoutEnabled = c.read, contexts
					})
					f := locktest.Lockers["Mutex"](client, c.ttl, oneReplica)
					loadLeaseScripts(t, s)
					notDurableAfter(t, c.want, f.LockContext)
					notDurableAfter(t, c.want, tryLockError(t, f))
				})
			})
		}
	}
}

// An idle Redis ends a WAIT up to 100 ms late. A call waits for that reply, whatever the
// client's ReadTimeout is.
func TestWaitEndsLate(t *testing.T) {
	for _, name := range []string{"LockContext", "TryLockContext", "LockAll", "DoAll"} {
		for _, ms := range []time.Duration{10, 100, 200, 3000} {
			t.Run(fmt.Sprintf("%s, %d ms", name, ms), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					testWaitEndsLate(t, s, name, ms*time.Millisecond)
				})
			})
		}
	}
}

func testWaitEndsLate(t *testing.T, s *redistest.Server, name string, read time.Duration) {
	s.Link.SetReplicas(0)
	client := s.Client(func(o *redis.Options) { o.ReadTimeout = read })
	locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, time.Minute))
	waits, ids := countWaits(client), []string{"1", "2", "3"}
	k := warlock.NewKeyed(client, locktest.Prefix, time.Minute, oneReplica)
	run := func(context.Context) error { return errors.New("the function ran") }
	c := map[string]struct {
		waits int64
		call  func(context.Context) error
	}{
		"LockContext":    {1, locktest.KeyedWriteLocker(k, "1").LockContext},
		"TryLockContext": {1, tryLockError(t, locktest.KeyedWriteLocker(k, "1"))},
		"LockAll":        {2, lockAllCall(k, ids...)}, // it tries, then waits
		"DoAll":          {2, func(ctx context.Context) error { return k.DoAll(ctx, ids, run) }},
	}[name]
	done := locktest.Go(func() error { return c.call(t.Context()) })
	for range c.waits {
		s.WaitIdle()
		s.Link.Freeze()
		time.Sleep(min(read/2, replicaWait) + 100*time.Millisecond)
		s.Link.Thaw()
	}
	err := locktest.Wait(t, done, "the call returns")
	if n := waits.Load(); !errors.Is(err, warlock.ErrNotDurable) || n != c.waits {
		t.Errorf("%v after %d WAITs, want ErrNotDurable after %d", err, n, c.waits)
	}
	locktest.AssertUnused(t, k)
	locktest.AssertOnlyFences(t, s)
}

// A renewal that no replica has does not extend the lease.
func TestRenewalNeedsTheReplica(t *testing.T) {
	eachReplicatedFace(t, func(t *testing.T, s *redistest.Server, f locktest.Locker) {
		lease := locktest.MustLock(t, f)
		ctx, first := lease.Context(), lease.Deadline()
		time.Sleep(locktest.LongTTL / 2)
		s.WaitIdle()
		if !lease.Deadline().After(first) {
			t.Fatal("the lease was not renewed")
		}
		s.Link.SetReplicas(0)
		locktest.WaitExactly(t, time.Until(lease.Deadline()), ctx.Done(), "the lease ends")
		err := context.Cause(ctx)
		if !errors.Is(err, warlock.ErrLeaseLost) || !errors.Is(err, warlock.ErrNotDurable) {
			t.Errorf("the lease ended with %v", err)
		}
		if err := f.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v", err)
		}
	})
}

// An Extend that no replica has leaves the lease as it was.
func TestExtendNeedsTheReplica(t *testing.T) {
	eachReplicatedFace(t, func(t *testing.T, s *redistest.Server, f locktest.Locker) {
		lease := locktest.MustLock(t, f)
		deadline := lease.Deadline()
		s.Link.SetReplicas(0)
		notDurableAfter(t, replicaWait, func(ctx context.Context) error {
			return lease.Extend(ctx, 2*locktest.LongTTL)
		})
		if moved := lease.Deadline().Sub(deadline); moved != 0 {
			t.Errorf("the deadline moved by %v", moved)
		}
		locktest.MustUnlock(t, f)
	})
}

// A waiter that is handed the lock waits for the replica itself. The holder does not.
func TestHandOffIsConfirmed(t *testing.T) {
	eachReplicatedFace(t, func(t *testing.T, s *redistest.Server, f locktest.Locker) {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		holder.Lock()
		done := locktest.Go(func() error { return f.LockContext(t.Context()) })
		locktest.WaitQueued(t, s, 1)
		s.Link.SetReplicas(0)
		locktest.Begin(t, holder.UnlockContext).Succeeds()
		notDurableAfter(t, replicaWait, func(context.Context) error { return <-done })
		locktest.AssertOnlyFences(t, s)
	})
}

// An unlock does not wait for replicas, even while other requests of its Keyed do.
func TestUnlockDoesNotWaitForReplicas(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const n = 50
		s.Link.SetReplicas(1)
		k := locktest.NewKeyed(s, locktest.LongTTL, oneReplica)
		for i := range n {
			k.Lock(fmt.Sprint("held", i))
		}
		s.Link.SetReplicas(0)
		for i := range n {
			locktest.Begin(t, locktest.KeyedWriteLocker(k, fmt.Sprint("wanted", i)).LockContext).Blocked()
		}
		for i := range n {
			id := fmt.Sprint("held", i)
			locktest.Begin(t, locktest.KeyedWriteLocker(k, id).UnlockContext).Succeeds()
			if s.Get(locktest.Prefix+id) != "" {
				t.Fatalf("%s is still locked", id)
			}
		}
	})
}

// One WAIT serves a whole batch.
func TestOneWaitForABatch(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(1)
		client := s.Client()
		locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
		waits, ids := countWaits(client), make([]string, 100)
		for i := range ids {
			ids[i] = fmt.Sprint(i)
		}
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, oneReplica)
		unlock, err := k.LockAll(t.Context(), ids...)
		if err != nil {
			t.Fatal(err)
		}
		unlock()
		if n := waits.Load(); n != 1 {
			t.Errorf("%d WAITs for %d locks, want 1", n, len(ids))
		}
	})
}
