package contract_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const roundTrip = 10 * time.Millisecond

// distantSemaphore returns a Semaphore for which each script or pipeline takes roundTrip.
func distantSemaphore(
	t *testing.T, s *redistest.Server, n int, opts ...warlock.Option,
) (*warlock.Semaphore, *redistest.Link) {
	link := new(redistest.Link)
	client := link.Client(s, func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize = 32, 32
		o.PipelineMinIdleConns = 32 // or the scheduler would decide whether a batch waits for a dial
	})
	wantRelease(t, mustAcquire(t, client), nil) // loads the scripts
	link.InjectFaults(func(int) redistest.Fault { time.Sleep(roundTrip); return redistest.NoFault })
	return warlock.NewSemaphore(client, locktest.Key, n, locktest.LongTTL, opts...), link
}

// Any number of calls that follow each other at one instant get free permits in two round trips.
func TestBurstOfAcquisitions(t *testing.T) {
	for name, acquire := range map[string]func(*warlock.Semaphore, context.Context) error{
		"Acquire": (*warlock.Semaphore).Acquire,
		"TryAcquireContext": func(s *warlock.Semaphore, ctx context.Context) error {
			if ok, err := s.TryAcquireContext(ctx); !ok {
				return errors.Join(errors.New("no permit"), err)
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const n = 200
				sem, _ := distantSemaphore(t, s, n)
				began := time.Now()
				var group sync.WaitGroup
				for range n {
					group.Go(func() {
						if err := acquire(sem, t.Context()); err != nil {
							t.Error(err)
						}
					})
					s.WaitIdle() // or the scheduler would decide how they are batched
				}
				group.Wait()
				if time.Since(began) != 2*roundTrip {
					t.Errorf("the burst took %v, want %v", time.Since(began), 2*roundTrip)
				}
			})
		})
	}
}

// When the last Do has returned, nothing is held or in flight, so the program may exit.
func TestNoPermitOutlivesTheLastCall(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, limit := range []int{1, 2, 5} {
			for goroutines := 2; goroutines <= 8; goroutines += 2 {
				sem, _ := distantSemaphore(t, s, limit)
				var group sync.WaitGroup
				for i := range goroutines {
					job := func(context.Context) error {
						time.Sleep(time.Duration(i) * time.Millisecond)
						return nil
					}
					group.Go(func() { doTimes(t, sem, 1, job) })
				}
				group.Wait()
				locktest.AssertOnlyFences(t, s)
			}
		}
	})
}

// A permit counts against its process's limit until it is released, even if its lease is lost.
func TestLostPermitsStillCount(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 3, acquireTTL)
		acquirePermits(t, sem, 3)
		s.Do("DEL", locktest.Key)
		waiter := locktest.Begin(t, sem.Acquire)
		time.Sleep(2 * acquireTTL)
		waiter.Blocked()
		if sem.TryAcquire() {
			t.Error("got a fourth permit")
		}
		for i := range 3 {
			if err := sem.ReleaseContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("release %d: %v, want ErrLeaseLost", i+1, err)
			}
			if i == 0 {
				waiter.Succeeds()
			}
		}
		releasePermits(t, sem, 1)
		locktest.AssertOnlyFences(t, s)
	})
}

func TestLostPermitIsReleasedBeforeOlderOnes(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 3, acquireTTL)
		for range 3 {
			acquirePermits(t, sem, 1)
			time.Sleep(time.Millisecond)
		}
		newest := locktest.Inspect(t, s.Client(), locktest.Key).Holders[0].ID
		s.Do("ZREM", locktest.Readers, newest)
		time.Sleep(byRenewal)
		s.WaitIdle()
		if err := sem.ReleaseContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("the first release: %v, want ErrLeaseLost", err)
		}
		releasePermits(t, sem, 2)
	})
}

// Goroutines are served in call order, even if their requests reach Redis in
// reverse. When one cancels, the others keep the best queue positions.
func TestPromisePermitsInCallOrder(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 3)
		other := newSemaphore(s, 3)
		acquirePermits(t, other, 3)
		link.InjectFaults(func(n int) redistest.Fault {
			time.Sleep(time.Duration(max(0, 4-n)) * time.Millisecond)
			return redistest.NoFault
		})
		var waiters []*locktest.Pending
		for range 5 {
			waiters = append(waiters, locktest.Begin(t, sem.Acquire))
		}
		time.Sleep(roundTrip)
		last := locktest.Begin(t, newSemaphore(s, 3).Acquire)
		for _, i := range []int{4, 3, 0} {
			waiters[i].Cancel()
		}
		locktest.WaitQueued(t, s, 3)
		for _, next := range []*locktest.Pending{waiters[1], waiters[2], last} {
			next.Blocked()
			releasePermits(t, other, 1)
			next.Succeeds()
		}
	})
}

// Attempts beyond the limit wait for the requests in flight, then fail without sending one.
func TestTryAcquireBeyondTheLimit(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, _ := distantSemaphore(t, s, 3)
		var got atomic.Int64
		var group sync.WaitGroup
		began := time.Now()
		for range 100 {
			group.Go(func() {
				if ok, err := sem.TryAcquireContext(t.Context()); err != nil {
					t.Error(err)
				} else if ok {
					got.Add(1)
				}
			})
		}
		group.Wait()
		if got.Load() != 3 || time.Since(began) != roundTrip {
			t.Errorf("%d attempts succeeded in %v, want 3 in %v",
				got.Load(), time.Since(began), roundTrip)
		}
		released := locktest.Begin(t, sem.ReleaseContext)
		if !sem.TryAcquire() {
			t.Error("TryAcquire did not wait for the release in flight")
		}
		released.Succeeds()
	})
}

// Attempts that waited behind a canceled request do not report "busy", as no permit is held.
func TestTryAcquireBehindCanceledRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 1)
		link.InjectFaults(func(n int) redistest.Fault {
			time.Sleep(roundTrip)
			if n > 1 {
				link.SetError("LOADING Redis is loading the dataset in memory")
			}
			return redistest.NoFault
		})
		goCall(deadlineIn(t, roundTrip/2), sem.Acquire)
		s.WaitIdle()
		var group sync.WaitGroup
		for range 3 {
			group.Go(func() {
				if ok, err := sem.TryAcquireContext(t.Context()); ok || err == nil {
					t.Errorf("TryAcquireContext: %v, %v, want an error", ok, err)
				}
			})
		}
		group.Wait()
	})
}

// Once Redis is back, TryAcquire does not repeat the stale error of a waiter ahead of it.
func TestTryAcquireAfterOutage(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 1, warlock.WithRetry(0, time.Minute))
		link.SetError("NOREPLICAS Not enough good replicas to write.")
		waiter := locktest.Begin(t, sem.Acquire)
		time.Sleep(time.Second)
		if _, err := sem.TryAcquireContext(t.Context()); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("during the outage: %v, want ErrUnavailable", err)
		}
		link.SetError("")
		if ok, err := sem.TryAcquireContext(t.Context()); ok || err != nil {
			t.Errorf("after the outage: %v, %v, want false, nil", ok, err)
		}
		waiter.Succeeds()
	})
}

// Without notifications, a Semaphore's waiters together poll about as often as
// a single waiter, but still acquire many free permits at once.
func TestSemaphoreWaitersPollTogether(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const n = 60
		client := s.Client()
		sem := warlock.NewSemaphore(client, locktest.Key, n, locktest.LongTTL)
		s.Link.DropMessages(true)
		writer := mustAcquire(t, s.Client())
		var waiters []*locktest.Pending
		for range n {
			waiters = append(waiters, locktest.Begin(t, sem.Acquire))
		}
		time.Sleep(time.Second / 2)
		scripts := redistest.CountScripts(client)
		time.Sleep(time.Second)
		if got, limit := scripts.Load(), int64(2*time.Second/maxPoll+1); got > limit {
			t.Errorf("%d waiters sent %d scripts in a second, want at most %d", n, got, limit)
		}
		wantRelease(t, writer, nil)
		time.Sleep(maxPoll)
		for _, w := range waiters {
			w.Succeeds()
		}
	})
}

// When its context ends, Acquire reports a busy semaphore if it waited for
// holders, and ErrUnavailable only if it waited solely for a reply.
func TestSemaphoreTimeoutErrors(t *testing.T) {
	for name, c := range map[string]struct {
		held, released int // permits held before the call, and released during it
		freezes        bool
		timeout        time.Duration
		busy           bool
	}{
		"its first request is in flight":           {0, 0, false, roundTrip / 2, false},
		"the process holds all permits":            {2, 0, true, time.Minute, true},
		"a release is in flight":                   {2, 1, false, roundTrip / 2, true},
		"its request after a release is in flight": {2, 1, false, 3 * roundTrip / 2, true},
		"a release hangs":                          {2, 1, true, time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				sem, link := distantSemaphore(t, s, 2)
				acquirePermits(t, sem, c.held)
				if c.freezes {
					link.Freeze()
				}
				failed := goCall(deadlineIn(t, c.timeout), sem.Acquire)
				for range c.released {
					s.WaitIdle()
					locktest.Begin(t, sem.ReleaseContext)
				}
				err := <-failed
				if !errors.Is(err, context.DeadlineExceeded) ||
					errors.Is(err, warlock.ErrUnavailable) == c.busy ||
					errors.As(err, new(*warlock.BusyError)) != c.busy {
					t.Errorf("Acquire: %v, want busy: %v", err, c.busy)
				}
				link.Thaw()
			})
		})
	}
}

// With WithRetry, a context that ends during a later attempt reports the earlier attempts' result.
func TestRetriesEndDuringAnAttempt(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, _ := distantSemaphore(t, s, 2, warlock.WithRetry(100, 0))
		acquirePermits(t, newSemaphore(s, 2), 2)
		err := callWithin(5*roundTrip/2, sem.Acquire)
		if errors.Is(err, warlock.ErrUnavailable) || !errors.As(err, new(*warlock.BusyError)) {
			t.Errorf("Acquire: %v, want a BusyError", err)
		}
	})
}

// A canceled request that never gets a reply stops counting against the limit after the TTL.
func TestCanceledRequestThatHangs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		client := link.Client(s, func(o *redis.Options) { o.ReadTimeout = time.Hour })
		client.AddHook(redistest.NoPoolChecks)
		learnPrefix(t, client)
		sem := warlock.NewSemaphore(client, locktest.Key, 1, acquireTTL)
		link.FailNext(1, redistest.Dropped)
		if err := callWithin(roundTrip, sem.Acquire); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("Acquire: %v, want ErrUnavailable", err)
		}
		locktest.Begin(t, sem.Acquire).SucceedsAfter(acquireTTL, acquireTTL)
	})
}

// Observers see each call once, whichever request obtained its permit.
func TestSemaphoreEventsPerCall(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		events, other := new(locktest.Recorder), newSemaphore(s, 2, warlock.WithOwner("web-3"))
		sem := newSemaphore(s, 2, warlock.WithObserver(events))
		acquirePermits(t, other, 1)
		acquirePermits(t, sem, 1)
		events.Want(t, "acquired by free")
		inRedis, inProcess := locktest.Begin(t, sem.Acquire), locktest.Begin(t, sem.Acquire)
		events.Want(t, "waiting, waiting")
		time.Sleep(time.Second)
		releasePermits(t, other, 1)
		inRedis.Succeeds()
		if e := events.Want(t, "acquired by queued")[0]; e.Wait != time.Second || e.Owner == "" {
			t.Errorf("the event is %+v", e)
		}
		inProcess.Cancel()
		releasePermits(t, sem, 2)
		events.Want(t, "not acquired, released, released")
	})
}

// A queued request keeps its position when the limit changes, and carries the new limit.
func TestSetLimitOfAQueuedRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		sem := warlock.NewSemaphore(link.Client(s), locktest.Key, 2, locktest.LongTTL)
		acquirePermits(t, newSemaphore(s, 3), 3)
		first := locktest.Begin(t, sem.Acquire)
		time.Sleep(time.Millisecond)
		second := locktest.Begin(t, newSemaphore(s, 4).Acquire)
		link.InjectFaults(func(n int) redistest.Fault { // a later request could overtake the first
			time.Sleep(map[int]time.Duration{1: roundTrip}[n])
			return redistest.NoFault
		})
		sem.SetLimit(5)
		first.SucceedsAfter(roundTrip, roundTrip)
		second.Blocked()
		status := locktest.Inspect(t, s.Client(), locktest.Key)
		if got := fmt.Sprint(len(status.Holders), " of ", status.Limit); got != "4 of 5" {
			t.Errorf("Inspect shows %s permits, want 4 of 5", got)
		}
	})
}

// Redis grants a permit to the ID that SetLimit is replacing. That permit does
// not delay Acquire, and is released before Release returns.
func TestNoPermitOutlivesSetLimit(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 1)
		writer := mustAcquire(t, s.Client())
		waiter := locktest.Begin(t, sem.Acquire)
		time.Sleep(time.Second / 2)
		link.InjectFaults(func(n int) redistest.Fault { // the new request, and the slow withdrawal
			time.Sleep(map[int]time.Duration{1: roundTrip, 2: 5 * roundTrip}[n])
			return redistest.NoFault
		})
		sem.SetLimit(2)
		s.WaitIdle()
		wantRelease(t, writer, nil)
		waiter.SucceedsAfter(roundTrip, roundTrip)
		sem.Release()
		if n := s.Do("ZCARD", locktest.Readers); n != int64(0) {
			t.Errorf("%d permits are held, want 0", n)
		}
	})
}

func TestLowerLimitWithdrawsExcessRequests(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		other, sem := newSemaphore(s, 3), newSemaphore(s, 3)
		acquirePermits(t, other, 3)
		var waiters []*locktest.Pending
		for range 3 {
			waiters = append(waiters, locktest.Begin(t, sem.Acquire))
		}
		locktest.WaitQueued(t, s, 3)
		sem.SetLimit(1)
		locktest.WaitQueued(t, s, 1)
		releasePermits(t, other, 3)
		for i, w := range waiters {
			w.Succeeds()
			if slices.ContainsFunc(waiters[i+1:], (*locktest.Pending).Returned) {
				t.Error("two goroutines hold the only permit")
			}
			releasePermits(t, sem, 1)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// A long wait for a key that stores data is logged once. A long wait for permits is not logged.
func TestLongWaitForAPermit(t *testing.T) {
	for lines, block := range []func(*testing.T, *redistest.Server){
		0: func(t *testing.T, s *redistest.Server) { acquirePermits(t, newSemaphore(s, 3), 3) },
		1: func(_ *testing.T, s *redistest.Server) { s.Do("SET", locktest.Key, `{"total": 42}`) },
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			log := new(redistest.Log)
			sem := warlock.NewSemaphore(s.Client(), locktest.Key, 3, acquireTTL,
				warlock.WithLogger(log.Logger()))
			block(t, s)
			for range 3 {
				locktest.Begin(t, sem.Acquire)
			}
			for _, d := range []time.Duration{acquireTTL, time.Minute} {
				time.Sleep(d)
				s.WaitIdle()
				if log.Count("\n") != lines || log.Count("not a lock") != lines {
					t.Errorf("want %d lines:\n%s", lines, log)
				}
			}
		})
	}
}
