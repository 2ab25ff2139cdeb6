package contract_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Promise: waiting is in order, between processes by arrival at Redis. And it
// is cheap: two scripts for each acquisition.
func TestPromiseProcessesAreServedInOrder(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const n = 10
		holder, count := locktest.NewMutex(s, locktest.Long), new(atomic.Int64)
		var mutexes []*warlock.Mutex
		for range n {
			client := s.Client()
			client.AddHook(redistest.Counting(count))
			mutexes = append(mutexes, warlock.NewMutex(client, locktest.Key, locktest.Long))
		}
		for round := range 2 {
			locktest.Lock(t, holder)
			count.Store(0)
			var done []<-chan error
			order := make(chan int, n)
			for i, m := range mutexes {
				done = append(done, locktest.Result(func() error {
					err := m.LockContext(locktest.Within(t))
					order <- i
					return errors.Join(err, m.UnlockContext(t.Context()))
				}))
				locktest.Queues(t, s, i+1)
			}
			redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == n }, "all listen")
			locktest.Unlock(t, holder)
			for _, d := range done {
				if err := locktest.Wait(t, d, "a waiter gets its turn"); err != nil {
					t.Error(err)
				}
			}
			close(order)
			if got := slices.Collect(chanSeq(order)); !slices.IsSorted(got) {
				t.Errorf("served in the order %v", got)
			}
			// In the first round each opened its mailbox, and asked again when
			// it was open.
			if got := count.Load(); round == 1 && got != 2*n {
				t.Errorf("%d acquisitions took %d scripts, want two each", n, got)
			}
		}
		locktest.OnlyFence(t, s)
	})
}

func chanSeq[T any](c <-chan T) func(yield func(T) bool) {
	return func(yield func(T) bool) {
		for v := range c {
			if !yield(v) {
				return
			}
		}
	}
}

// A caller is a client that does something before it subscribes.
type caller struct {
	redis.UniversalClient
	before func()
}

func (c caller) Subscribe(ctx context.Context, channels ...string) *redis.PubSub {
	c.before()
	return c.UniversalClient.Subscribe(ctx, channels...)
}

// A release between the try and the subscription is not missed.
func TestReleaseBeforeTheSubscription(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, holder)
		subscribes, released := make(chan struct{}), make(chan struct{})
		m := warlock.NewMutex(&caller{s.Client(), sync.OnceFunc(func() {
			close(subscribes)
			<-released
		})}, locktest.Key, locktest.Long)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		locktest.Wait(t, subscribes, "the waiter is about to subscribe")
		locktest.Queues(t, s, 1)
		locktest.Unlock(t, holder)
		close(released)
		if err := locktest.Wait(t, done, "the waiter gets the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
		locktest.OnlyFence(t, s)
	})
}

// waitAside lets m wait behind a holder, on a clock of its own, and returns
// when it sleeps: it was refused, subscribed, and was refused again.
func waitAside(t *testing.T, s *redistest.Server) (m *warlock.Mutex, clock *clockwork.FakeClock, count *atomic.Int64, done <-chan error) {
	t.Helper()
	m, clock, count = locktest.Counted(s)
	locktest.LockOnce(t, m) // loads the scripts
	count.Store(0)
	s.Do("SET", locktest.Key, "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:1", "PX", locktest.Long.Milliseconds())
	done = locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
	redistest.Eventually(t, func() bool { return count.Load() == 2 }, "the waiter sleeps")
	return m, clock, count, done
}

// Promise: the holder knows. A lease that a message grants counts from before
// the request that it answers, however late the message is.
func TestPromiseTheHolderKnowsSinceWhenItWasGranted(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		m, clock, _, done := waitAside(t, s)
		asked := clock.Now()
		clock.Advance(3 * time.Second) // it would ask again after four
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, s.Get(locktest.Key)); err != nil {
			t.Fatal(err)
		}
		if err := locktest.Wait(t, done, "the waiter is woken"); err != nil {
			t.Fatal(err)
		}
		if got, want := m.Lease().Deadline().Sub(asked), locktest.Long-lease.Margin(locktest.Long); got != want {
			t.Errorf("the lease ends %v after the request, want %v", got, want)
		}
		locktest.Unlock(t, m)
	})
}

// A message that answers another request than the last grants nothing: the
// waiter asks.
func TestStaleMessageGrantsNothing(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		m, _, count, done := waitAside(t, s)
		id := fmt.Sprint(s.Do("ZRANGE", locktest.Queue, 0, -1).([]any)[0])
		mailbox, _, _ := strings.Cut(id, ":")
		for i, round := range []int{1, 99} {
			s.Do("PUBLISH", "warlock:mailbox:"+mailbox, fmt.Sprint(id, " ", round, " ", 12345, " ", locktest.Key))
			redistest.Eventually(t, func() bool { return count.Load() == int64(3+i) }, "the waiter asks again")
		}
		if m.Lease() != nil {
			t.Error("a stale message granted the lock")
		}
		s.Do("DEL", locktest.Key)
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, "nobody's"); !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release: %v", err)
		}
		if err := locktest.Wait(t, done, "the lock is handed on"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}

// A wait that is cancelled at the instant of its grant passes it on, and
// nothing of it stays in the queue.
func TestWaitCancelledAtItsGrant(t *testing.T) {
	t.Parallel() // it mostly waits
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder, fickle, next := locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, locktest.Long)
		for range 100 {
			locktest.Lock(t, holder)
			ctx, cancel := context.WithCancel(t.Context())
			cancelled := locktest.Result(func() error {
				err := fickle.LockContext(ctx)
				if err == nil {
					fickle.Unlock()
				}
				return err
			})
			locktest.Queues(t, s, 1)
			done := locktest.Result(func() error { return next.LockContext(locktest.Within(t)) })
			locktest.Queues(t, s, 2)
			go cancel()
			locktest.Unlock(t, holder)
			if err := locktest.Wait(t, cancelled, "the cancelled wait ends"); err != nil && !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			if err := locktest.Wait(t, done, "the next gets the lock"); err != nil {
				t.Fatal(err)
			}
			locktest.Unlock(t, next)
		}
		locktest.OnlyFence(t, s)
	})
}

// Who gives up waiting leaves the queue at once, and does not hold up others.
func TestWaitersThatGiveUpLeaveTheQueue(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, holder)
		ctx, cancel := context.WithCancel(t.Context())
		var done []<-chan error
		for i := range 5 {
			m := locktest.NewMutex(s, locktest.Long)
			done = append(done, locktest.Result(func() error { return m.LockContext(ctx) }))
			locktest.Queues(t, s, i+1)
		}
		cancel()
		for _, d := range done {
			if err := locktest.Wait(t, d, "a wait ends"); !errors.Is(err, context.Canceled) {
				t.Errorf("LockContext: %v", err)
			}
		}
		locktest.Queues(t, s, 0)
		locktest.Unlock(t, holder)
		locktest.OnlyFence(t, s)
	})
}

// TryLock does not get past those who wait, though the lock is free.
func TestTryLockDoesNotOvertake(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder, m := locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, holder)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 1)
		s.Do("DEL", locktest.Key)
		if locktest.NewMutex(s, locktest.Long).TryLock() {
			t.Error("TryLock overtook who waits")
		}
		if err := locktest.Wait(t, done, "the waiter was given the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}

// A holder that sets the key by itself wakes nobody: waiters ask often.
func TestPlainHolderIsAskedAfterOften(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", locktest.Key, "plain", "PX", locktest.Long.Milliseconds())
		m := locktest.NewMutex(s, locktest.Long)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "the waiter listens")
		s.Do("DEL", locktest.Key)
		if err := locktest.Wait(t, done, "the waiter gets the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}

// A grant that comes when the wait has been given up is passed on, while a
// request is still under way: that one might be carried out again, after the
// release, for nobody.
func TestGrantWhileARequestIsUnderWay(t *testing.T) {
	t.Parallel()
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for i := range 10 { // by chance, the end of the wait might be seen first
			key := fmt.Sprint("invoice:", i)
			line, clock := new(redistest.Line), clockwork.NewFakeClock()
			client := line.Client(s, locktest.NoRetries, func(o *redis.Options) { o.ReadTimeout = 3 * time.Second })
			holder, m := warlock.NewMutex(s.Client(), key, locktest.Long), warlock.NewMutex(client, key, locktest.Long, warlock.WithClock(clock))
			noted := func() string { return fmt.Sprint(s.Do("HGETALL", "warlock:{"+key+"}:waiters")) }
			locktest.Lock(t, holder)
			ctx, cancel := context.WithCancel(t.Context())
			done := locktest.Result(func() error { return m.LockContext(ctx) })
			redistest.Eventually(t, func() bool { return strings.Contains(noted(), " 1 w") }, "it listens") // counted, to write
			if err := clock.BlockUntilContext(locktest.Within(t), 1); err != nil {
				t.Fatal(err)
			}
			before := noted()
			line.BreakFirst(1, redistest.Unanswered)
			redistest.Eventually(t, func() bool { clock.Advance(locktest.Long / 3); return noted() != before }, "it asks again")
			locktest.Unlock(t, holder)
			cancel()
			if err := locktest.Wait(t, done, "the wait ends"); !errors.Is(err, context.Canceled) {
				t.Fatalf("LockContext: %v", err)
			}
		}
		locktest.OnlyFence(t, s)
	})
}
