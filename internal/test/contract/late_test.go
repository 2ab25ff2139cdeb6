package contract_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// slowFirstReply returns a Mutex whose first grant arrives just as its lease ends.
func slowFirstReply(s *redistest.Server, ttl time.Duration) *warlock.Mutex {
	arrives := time.Now().Add(ttl - lease.Margin(ttl))
	client := s.Client()
	client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(time.Until(arrives)) }))
	return warlock.NewMutex(client, locktest.Key, ttl)
}

func TestGrantArrivesAfterDeadline(t *testing.T) {
	const ttl = time.Second
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		mustMatch(t, tryLockErr(slowFirstReply(s, ttl).TryLockContext)(t.Context()), warlock.ErrLeaseLost)
		locktest.AssertOnlyFences(t, s)
	})
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, valid := slowFirstReply(s, ttl), ttl-lease.Margin(ttl)
		succeedsBy(t, valid+minPoll, goCall(t.Context(), m.LockContext))
		if left := time.Until(m.Lease().Deadline()); left != valid {
			t.Errorf("the lease has %v left, want %v from a second request", left, valid)
		}
		locktest.Unlock(t, m)
	})
}

// A process may exit right after LockContext fails, so the call waits for the
// reply in flight and then for its own cleanup.
func TestCanceledWaitLeavesNothingWhenItReturns(t *testing.T) {
	const trip = 10 * time.Millisecond
	for name, c := range map[string]struct {
		held            bool
		cancel, returns time.Duration
	}{
		"grant in flight":   {false, trip * 3 / 4, 2 * trip},
		"refusal in flight": {true, trip * 3 / 4, 2 * trip},
		"queued":            {true, time.Second, time.Second + trip},
	} {
		forLockers(t, name, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			client := s.Client()
			f := newLocker(client, locktest.LongTTL)
			f.Lock() // connects
			f.Unlock()
			want := ""
			if c.held {
				want = locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL)).ID()
			}
			s.Link.SetDelay(trip / 2)
			err := returnsAfter(canceledIn(t, c.cancel), t, c.returns, f.LockContext)
			mustMatch(t, err, context.Canceled)
			if got, n := s.Get(locktest.Key), s.Do("ZCARD", locktest.Queue); got != want || n != int64(0) {
				t.Errorf("%q holds the lock and %v wait, want %q and 0", got, n, want)
			}
		})
	}
}

// The release of an abandoned acquisition could overtake it on another connection,
// so it is sent only after the reply, even with ContextTimeoutEnabled.
func TestCleanupWaitsForReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) {
			o.ContextTimeoutEnabled, o.ReadTimeout = true, time.Hour
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m)
		scripts := redistest.CountScripts(client)
		s.Pause()
		mustMatch(t, tryLockErr(m.TryLockContext)(deadlineIn(t, 50*time.Millisecond)),
			context.DeadlineExceeded)
		time.Sleep(time.Minute)
		if n := scripts.Load(); n != 1 {
			t.Errorf("%d requests were sent before the reply, want 1", n)
		}
		s.Resume()
		locktest.AssertOnlyFences(t, s)
	})
}

// A stopper is an Observer that blocks a goroutine when it begins to wait,
// until the channel in its context is closed.
type stopper struct{}

func (stopper) Observe(ctx context.Context, e warlock.Event) {
	if resume, ok := ctx.Value(stopper{}).(chan struct{}); ok && e.Kind == warlock.EventWaiting {
		<-resume
	}
}

// A lease is handed to a goroutine that does not run until the lease is lost.
// Its Lock call must not return that lease.
func TestPromiseLostHandOffIsNotReturned(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		m, resume := locktest.NewMutex(s, ttl, warlock.WithObserver(stopper{})), make(chan struct{})
		m.Lock()
		second := goCall(t.Context(), m.LockContext)
		s.WaitIdle()
		third := goCall(context.WithValue(t.Context(), stopper{}, resume), m.LockContext)
		s.WaitIdle()
		m.Unlock() // through Redis, which reserves tokens for hand-offs
		succeedsBy(t, 0, second)
		m.Unlock()
		if s.Get(locktest.Key) == "" || len(third) > 0 {
			t.Fatal("the lease was not handed to a stopped goroutine")
		}
		s.Expire(locktest.Key)
		time.Sleep(ttl)
		close(resume)
		succeedsBy(t, 0, third)
		if l := m.Lease(); l == nil || l.Context().Err() != nil {
			t.Fatal("Lock returned a lost lease")
		}
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}

// A later reader's shorter lease does not cut short an extended read lease.
func TestPromiseExtendedReadLeaseOutlivesLaterOnes(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		rw, writer := locktest.NewRW(s, ttl, warlock.WithoutRenewal()),
			locktest.NewMutex(s, locktest.LongTTL)
		old := locktest.RLock(t, rw)
		mustMatch(t, old.Extend(t.Context(), time.Minute), nil)
		ctx, cancel := context.WithCancel(t.Context())
		written := goCall(ctx, writer.LockContext)
		waitSubscribed(t, s, 1)
		read := goCall(t.Context(), rw.RLockContext)
		redistest.Eventually(t, func() bool { return locktest.LocalWaiters(rw) == 1 }, "the reader waits")
		cancel()
		mustMatch(t, locktest.Wait(t, written, "the writer gives up"), context.Canceled)
		succeedsBy(t, minPoll, read)
		time.Sleep(10 * ttl)
		if err := old.Context().Err(); err != nil || writer.TryLock() {
			t.Fatalf("the extended lease has ended (%v), or a writer got in", err)
		}
	})
}

// A refusal reports that the client is not subscribed, but arrives after it has
// resubscribed. However often that happens, the client must not conclude that
// it subscribed on the wrong server.
func TestStaleRefusalsDoNotResubscribe(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const waiters, breaks, ttl = 5, 10, 200 * time.Millisecond
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		var armed atomic.Bool
		var subscriptions atomic.Int64
		client := redistest.Subscribing(s.Client(), func(channels []string) []string {
			subscriptions.Add(1)
			return channels
		})
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if redistest.IsScript(cmd) && !redistest.IsProbe(cmd) && armed.Swap(false) {
					s.Link.BreakSubscriptions()
					time.Sleep(time.Microsecond) // the server notices
					defer time.Sleep(2 * minPoll)
				}
				return next(ctx, cmd)
			},
		})
		for range waiters {
			goCall(t.Context(), warlock.NewMutex(client, locktest.Key, ttl).LockContext)
		}
		waitSubscribed(t, s, waiters)
		for range breaks {
			armed.Store(true)
			time.Sleep(ttl/3 + 3*minPoll) // until the next request gets its reply
			waitSubscribed(t, s, waiters)
		}
		if n := subscriptions.Load(); n != 1+breaks {
			t.Errorf("%d subscriptions, want %d", n, 1+breaks)
		}
	})
}
