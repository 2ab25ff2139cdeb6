package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Processes are served in FIFO order, at two scripts per acquisition. A
// canceled waiter leaves the queue at once.
func TestPromiseProcessesAreServedInOrder(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const n = 5
		holder, scripts := locktest.NewMutex(s, locktest.LongTTL), new(atomic.Int64)
		var mutexes []*warlock.Mutex
		for range n {
			client := s.Client()
			client.AddHook(redistest.Counting(scripts))
			mutexes = append(mutexes, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
		}
		for round := range 2 { // the first round sets up the subscriptions
			locktest.Lock(t, holder)
			scripts.Store(0)
			canceled := locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext)
			var waiters []*locktest.Pending
			for _, m := range mutexes {
				waiters = append(waiters, locktest.Begin(t, m.LockContext))
			}
			canceled.Cancel()
			locktest.WaitQueued(t, s, n)
			locktest.Unlock(t, holder)
			for i, m := range mutexes {
				waiters[i].Succeeds()
				locktest.Unlock(t, m)
			}
			if got := scripts.Load(); round == 1 && got != 2*n {
				t.Errorf("%d acquisitions took %d scripts, want two each", n, got)
			}
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// A release between the first attempt and the subscription is not missed.
func TestReleaseBeforeTheSubscription(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		subscribes, released := make(chan struct{}), make(chan struct{})
		pause := sync.OnceFunc(func() {
			close(subscribes)
			<-released
		})
		client := redistest.Subscribing(s.Client(), func(channels []string) []string {
			pause()
			return channels
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		waiter := locktest.Begin(t, m.LockContext)
		locktest.Wait(t, subscribes, "the waiter is about to subscribe")
		locktest.WaitQueued(t, s, 1)
		locktest.Unlock(t, holder)
		close(released)
		waiter.Succeeds()
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}

// waitBehindStranger starts m.LockContext behind a holder that exists only as a
// key in Redis. scripts counts the scripts that m sends from then on.
func waitBehindForeignHolder(
	t *testing.T, s *redistest.Server,
) (m *warlock.Mutex, waiter *locktest.Pending, scripts *atomic.Int64) {
	client := s.Client()
	m = warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
	s.Do("SET", locktest.Key, foreignID, "PX", locktest.LongTTL.Milliseconds())
	waiter = locktest.Begin(t, m.LockContext)
	return m, waiter, redistest.CountScripts(client)
}

// foreignID has the form of the library's lease IDs, so waiters expect to be notified.
const foreignID = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:1"

// A lease granted by notification counts from the waiter's last request.
func TestPromiseDeadlineCountsFromLastRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, waiter, _ := waitBehindForeignHolder(t, s)
		want := time.Now().Add(locktest.LongTTL - lease.Margin(locktest.LongTTL))
		time.Sleep(3 * time.Second) // it would poll after 4 s
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, foreignID); err != nil {
			t.Fatal(err)
		}
		waiter.Succeeds()
		if got := m.Lease().Deadline(); !got.Equal(want) {
			t.Errorf("the deadline is %v, want %v", got, want)
		}
		locktest.Unlock(t, m)
	})
}

// A grant notification for any request but the latest only makes the waiter retry.
func TestStaleNotificationGrantsNothing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, waiter, scripts := waitBehindForeignHolder(t, s)
		id := s.Do("ZRANGE", locktest.Queue, 0, -1).([]any)[0]
		for _, round := range []int{1, 99} {
			s.Do("PUBLISH", locktest.Channels(t, s)[0], fmt.Sprint(id, " ", round, " 12345 ", locktest.Key))
			waiter.Blocked()
			if n := scripts.Swap(0); n != 1 {
				t.Errorf("a grant for request %d caused %d scripts, want 1", round, n)
			}
		}
		s.Do("DEL", locktest.Key)
		err := warlock.Release(t.Context(), s.Client(), locktest.Key, "unknown")
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release: %v, want ErrNotHeld", err)
		}
		waiter.Succeeds() // even a failed release hands off a free lock
		locktest.Unlock(t, m)
	})
}

// A call canceled before it notices its grant passes the lock to the next waiter.
func TestWaitCanceledAtGrant(t *testing.T) {
	for name, c := range map[string]struct {
		kind  string
		local bool // the holder and the next waiter are in the same process
	}{
		"writer":       {kind: "Mutex"},
		"reader":       {kind: "RWMutex reads"},
		"Keyed":        {kind: "Keyed writes"},
		"same process": {kind: "Mutex", local: true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				pause, link := new(pauseAtWait), new(redistest.Link)
				f := locktest.Lockers[c.kind](link.Client(s), locktest.LongTTL, warlock.WithObserver(pause))
				holder, next := f, f
				if !c.local {
					holder = locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
					next = locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
					cancelBeforeNotification(t, link, holder, f, next)
				}
				// A select picks the grant or the cancellation at random.
				// Within a process, only later rounds hand off without Redis.
				for canceled := 0; canceled < 2; {
					if cancelAtGrant(t, pause, holder, f, next) {
						canceled++
					}
				}
				f.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// cancelBeforeMessage cancels a call on f after link has dropped its grant.
func cancelBeforeNotification(t *testing.T, link *redistest.Link, holder, f, next locktest.Locker) {
	locktest.MustLock(t, holder)
	first, behind := locktest.Begin(t, f.LockContext), locktest.Begin(t, next.LockContext)
	link.DropMessages(true)
	defer link.DropMessages(false)
	holder.Unlock()
	behind.Blocked()
	first.Cancel()
	behind.Succeeds()
	locktest.MustUnlock(t, next)
}

// pauseAtWait is an Observer that runs a function inside the next call that waits.
type pauseAtWait struct{ atomic.Pointer[func()] }

func (p *pauseAtWait) Observe(_ context.Context, e warlock.Event) {
	if e.Kind != warlock.EventWaiting {
		return
	}
	if f := p.Swap(nil); f != nil {
		(*f)()
	}
}

// cancelAtGrant pauses a call on f, grants it the lock and cancels it. It
// reports whether the call failed.
func cancelAtGrant(t *testing.T, pause *pauseAtWait, holder, f, next locktest.Locker) bool {
	locktest.MustLock(t, holder)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var behind *locktest.Pending
	paused := func() {
		behind = locktest.Begin(t, next.LockContext)
		holder.Unlock()
		behind.Blocked()
		cancel()
	}
	pause.Store(&paused)
	err := f.LockContext(ctx)
	if err == nil {
		f.Unlock()
	} else if !errors.Is(err, context.Canceled) {
		t.Fatalf("LockContext: %v", err)
	}
	behind.Succeeds()
	locktest.MustUnlock(t, next)
	return err != nil
}

// A TryLock that finds the lock free hands it to the first waiter.
func TestTryLockDoesNotOvertake(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, waiter, _ := waitBehindForeignHolder(t, s)
		s.Do("DEL", locktest.Key)
		if locktest.NewMutex(s, locktest.LongTTL).TryLock() {
			t.Error("TryLock overtook a waiter")
		}
		waiter.Succeeds()
		locktest.Unlock(t, m)
	})
}

// A waiter ignores a grant while its request is in flight, because the request
// could run after the release and take the lock again. If the caller gives up,
// the lock is released once the request ends.
func TestGrantWhileARequestIsInFlight(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl, readTimeout = 9 * time.Second, time.Second
		link, holder := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
		client := link.Client(s, locktest.NoRetries,
			func(o *redis.Options) { o.ReadTimeout = readTimeout })
		locktest.Lock(t, holder)
		ctx, cancel := context.WithCancel(t.Context())
		m := warlock.NewMutex(client, locktest.Key, ttl)
		done := locktest.Go(func() error { return m.LockContext(ctx) })
		s.WaitIdle()
		link.FailNext(1, redistest.Unanswered)
		time.Sleep(ttl / 3) // it polls
		s.WaitIdle()
		locktest.Unlock(t, holder)
		s.WaitIdle()
		cancel()
		err := locktest.WaitWithin(t, 100*time.Millisecond, done,
			"LockContext stops waiting for its cleanup")
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("LockContext: %v", err)
		}
		time.Sleep(readTimeout - 100*time.Millisecond)
		locktest.AssertOnlyFences(t, s)
	})
}
