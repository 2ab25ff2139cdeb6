package contract_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// newSemaphore returns a Semaphore with a client of its own, as another process would have.
func newSemaphore(s *redistest.Server, n int, opts ...warlock.Option) *warlock.Semaphore {
	return warlock.NewSemaphore(s.Client(), locktest.Key, n, locktest.Long, opts...)
}

// take takes n permits.
func take(t *testing.T, s *warlock.Semaphore, n int) {
	t.Helper()
	for range n {
		if err := s.Acquire(locktest.Within(t)); err != nil {
			t.Fatal(err)
		}
	}
}

// giveBack releases n permits.
func giveBack(t *testing.T, s *warlock.Semaphore, n int) {
	t.Helper()
	for range n {
		if err := s.ReleaseContext(locktest.Within(t)); err != nil {
			t.Fatal(err)
		}
	}
}

// atTurn returns how many goroutines wait for their turn at s.
func atTurn(s *warlock.Semaphore) int {
	return locktest.AtTurn(locktest.Inner[lock.Semaphore](s, "semaphore"))
}

// Promise: never are more permits held than the highest limit. Limits may differ, as while a new
// version of a program comes. Each waiter gets there. Each permit has a token of its own.
func TestPromisePermitsHaveALimit(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		var inside, turns, scripts atomic.Int64
		var tokens sync.Map
		var group sync.WaitGroup
		for _, limit := range []int{3, 3, 2, 3} {
			client := s.Client()
			client.AddHook(redistest.Counting(&scripts))
			sem := warlock.NewSemaphore(client, locktest.Key, limit, locktest.Long)
			for range 4 {
				group.Go(func() {
					for range 10 {
						err := sem.Do(locktest.Within(t), func(ctx context.Context) error {
							if n := inside.Add(1); n > 3 {
								t.Errorf("%d permits are held at once", n)
							}
							if _, used := tokens.Swap(warlock.LeaseFrom(ctx).Fence(), true); used {
								t.Error("two permits have one token")
							}
							for range 100 {
								runtime.Gosched()
							}
							inside.Add(-1)
							turns.Add(1)
							return nil
						})
						if err != nil {
							t.Error(err)
						}
					}
				})
			}
		}
		group.Wait()
		if n := turns.Load(); n != 160 || scripts.Load() > 5*n/2 {
			t.Errorf("%d turns took %d scripts, want 160 with 2.5 each at most", n, scripts.Load())
		}
		locktest.OnlyFence(t, s)
	})
}

// A release wakes one waiter: the process that asked first.
func TestReleaseOfAPermitWakesOne(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const n = 5
		holder, order, scripts := newSemaphore(s, 2), make(chan int, n), new(atomic.Int64)
		take(t, holder, 2)
		var waiters []*warlock.Semaphore
		for i := range n {
			client := s.Client()
			client.AddHook(redistest.Counting(scripts))
			w := warlock.NewSemaphore(client, locktest.Key, 2, locktest.Long)
			waiters = append(waiters, w)
			go func() {
				if err := w.Acquire(locktest.Within(t)); err != nil {
					t.Error(err)
				}
				order <- i
			}()
			locktest.Queues(t, s, i+1)
		}
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == n }, "all listen")
		release := holder
		for i := range n {
			giveBack(t, release, 1)
			if got := locktest.Wait(t, order, "a waiter has a permit"); got != i {
				t.Errorf("waiter %d has the permit, want %d", got, i)
			}
			release = waiters[i]
		}
		asked := scripts.Load() - (n - 1) // they have released all permits but one
		if !onServer && asked != 2*n {    // there, a waiter also asks while its mailbox opens
			t.Errorf("%d waiters have asked %d times, want once, and again when they listen", n, asked)
		}
		giveBack(t, holder, 1)
		giveBack(t, waiters[n-1], 1)
		locktest.OnlyFence(t, s)
	})
}

// Goroutines of one process hand permits to each other without Redis, for a while.
func TestPermitsGoFromHandToHand(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client, clock := s.Client(), clockwork.NewFakeClock()
		sem := warlock.NewSemaphore(client, locktest.Key, 2, locktest.Long, warlock.WithClock(clock))
		take(t, sem, 2)
		const n = 9
		holds, goOn := make(chan int64, n), make(chan struct{})
		var group sync.WaitGroup
		for i := range n {
			group.Go(func() {
				err := sem.Do(locktest.Within(t), func(ctx context.Context) error {
					holds <- warlock.LeaseFrom(ctx).Fence()
					<-goOn
					return nil
				})
				if err != nil {
					t.Error(err)
				}
			})
			redistest.Eventually(t, func() bool { return atTurn(sem) == i+1 }, "%d goroutines wait", i+1)
		}
		scripts, seen := redistest.CountScripts(client), map[int64]bool{}
		giveBack(t, sem, 2)
		for range n - 2 {
			token := locktest.Wait(t, holds, "a goroutine has a permit")
			if seen[token] {
				t.Errorf("two permits have the token %d", token)
			}
			seen[token] = true
			goOn <- struct{}{}
		}
		if got := scripts.Load(); got != 0 {
			t.Errorf("%d permits went from hand to hand with %d scripts, want none", n, got)
		}
		clock.Advance(lock.HandOffTime)
		close(goOn)
		group.Wait()
		if got := scripts.Load(); got < 2 {
			t.Errorf("after %v, the permits went back with %d scripts", lock.HandOffTime, got)
		}
		locktest.OnlyFence(t, s)
	})
}

// SetLimit counts at once for goroutines that wait. What is held stays held.
func TestSetLimit(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		other, sem := newSemaphore(s, 2), newSemaphore(s, 2)
		take(t, other, 2)
		acquired := locktest.Result(func() error { return sem.Acquire(locktest.Within(t)) })
		locktest.Queues(t, s, 1)
		sem.SetLimit(3)
		if err := locktest.Wait(t, acquired, "the waiter has a permit"); err != nil {
			t.Error(err)
		}
		sem.SetLimit(1)
		if sem.TryAcquire() {
			t.Error("a permit is had above the new limit")
		}
		giveBack(t, other, 2)
		if sem.TryAcquire() || !other.TryAcquire() {
			t.Error("each process goes by its own limit")
		}
		giveBack(t, other, 1)
		giveBack(t, sem, 1)
		take(t, sem, 1)
		giveBack(t, sem, 1)
		locktest.OnlyFence(t, s)
	})
}

// A limit that is lowered counts for goroutines of the process that wait already.
func TestSetLimitBehindPermitsOfTheProcess(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		sem := newSemaphore(s, 3)
		take(t, sem, 3)
		acquired := locktest.Result(func() error { return sem.Acquire(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return atTurn(sem) == 1 }, "a goroutine waits")
		sem.SetLimit(1)
		for left := 2; left > 0; left-- {
			giveBack(t, sem, 1)
			if n := s.Do("ZCARD", locktest.Readers); n != int64(left) {
				t.Errorf("%d permits are held, want %d", n, left)
			}
		}
		giveBack(t, sem, 1)
		if err := locktest.Wait(t, acquired, "the waiter has a permit"); err != nil {
			t.Error(err)
		}
		giveBack(t, sem, 1)
		locktest.OnlyFence(t, s)
	})
}

// Promise: the permits of a process that died are free within a ttl.
func TestPromisePermitsOfTheDeadAreFree(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		dying := s.Client()
		dead := warlock.NewSemaphore(dying, locktest.Key, 3, ttl)
		alive := warlock.NewSemaphore(s.Client(), locktest.Key, 3, locktest.Long)
		take(t, dead, 2)
		take(t, alive, 1)
		if err := dying.Close(); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), ttl+redistest.Patience/10)
		defer cancel()
		for range 2 {
			if err := alive.Acquire(ctx); err != nil {
				t.Error(err)
			}
		}
		giveBack(t, alive, 3)
	})
}

// A permit that was deleted in Redis is lost alone. The next release is that of the lost permit,
// and the others stay.
func TestLostPermit(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		sem := newSemaphore(s, 3)
		take(t, sem, 1)
		err := sem.Do(locktest.Within(t), func(ctx context.Context) error {
			l := warlock.LeaseFrom(ctx)
			take(t, sem, 1)
			if err := warlock.Release(ctx, s.Client(), locktest.Key, l.ID()); err != nil {
				t.Error(err)
			}
			if err := l.Extend(ctx, locktest.Long); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("an extension: %v", err)
			}
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, warlock.ErrLeaseLost) || errors.Is(err, context.Canceled) {
			t.Errorf("Do returns %v, want ErrLeaseLost alone", err)
		}
		giveBack(t, sem, 2) // those of Acquire, which Do did not touch
		if err := sem.ReleaseContext(t.Context()); !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("a third release: %v", err)
		}
		locktest.OnlyFence(t, s)
	})
}

// Redis forgets everything. The holders learn of it, and never more than the limit work from
// then on.
func TestSemaphoreOfAServerThatForgot(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 2, time.Second)
		var lost []<-chan error
		for range 2 {
			holds := make(chan struct{})
			lost = append(lost, locktest.Result(func() error {
				return sem.Do(locktest.Within(t), func(ctx context.Context) error {
					close(holds)
					<-ctx.Done()
					return ctx.Err()
				})
			}))
			locktest.Wait(t, holds, "a goroutine has a permit")
		}
		s.Do("FLUSHALL")
		for _, err := range lost {
			if err := locktest.Wait(t, err, "the holder learns of the loss"); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("Do returns %v", err)
			}
		}
		take(t, sem, 2)
		if newSemaphore(s, 2).TryAcquire() {
			t.Error("a third permit is had")
		}
		giveBack(t, sem, 2)
		locktest.OnlyFence(t, s)
	})
}

// The permits of a process are renewed together.
func TestPermitsAreRenewedTogether(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const n, ttl = 200, time.Second
		client := s.Client()
		sem := warlock.NewSemaphore(client, locktest.Key, n, ttl)
		take(t, sem, n)
		trips := locktest.CountTrips(client)
		<-time.After(2 * ttl)
		if got := s.Do("ZCARD", locktest.Readers); got != int64(n) {
			t.Errorf("%d permits are left of %d", got, n)
		}
		if got := trips.Load(); got == 0 || got > 2*n {
			t.Errorf("%d round trips in 2 ttls, want fewer than the 6 for each of %d permits", got, n)
		}
		giveBack(t, sem, n)
	})
}

// What cannot be is said in a sentence.
func TestSemaphoreMisuse(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		sem := func(n int, opts ...warlock.Option) *warlock.Semaphore {
			return warlock.NewSemaphore(client, "jobs", n, time.Minute, opts...)
		}
		for want, f := range map[string]func(){
			`warlock: the semaphore "jobs" has 0 permits: at least 1 is needed`: func() { sem(0) },
			`has -1 permits`: func() { sem(1).SetLimit(-1) },
			`warlock: WithMinHold for the semaphore "jobs": leave the option out`:      func() { sem(1, warlock.WithMinHold(time.Second)) },
			`warlock: WithRetention for the semaphore "jobs": leave the option out`:    func() { sem(1, warlock.WithRetention(time.Second)) },
			`warlock: QuorumPersistent for the semaphore "jobs": leave the option out`: func() { sem(1, warlock.QuorumPersistent()) },
			"no permit is held; the usual cause is":                                    func() { sem(1).Release() },
			"the client for key \"jobs\" is nil":                                       func() { warlock.NewSemaphore(nil, "jobs", 1, time.Minute) },
		} {
			locktest.Contains(t, locktest.PanicOf(f), want)
		}
		for _, use := range []func(*warlock.Semaphore){
			func(s *warlock.Semaphore) { _ = s.Acquire(t.Context()) },
			func(s *warlock.Semaphore) { s.TryAcquire() },
			func(s *warlock.Semaphore) { s.Release() },
			func(s *warlock.Semaphore) { _ = s.ReleaseContext(t.Context()) },
			func(s *warlock.Semaphore) { s.SetLimit(1) },
		} {
			said := locktest.PanicOf(func() { use(new(warlock.Semaphore)) })
			locktest.Contains(t, said, "was not made by NewMutex, NewRWMutex or NewSemaphore")
		}
	})
}

// The error of a call that has no permit says who holds one.
func TestSemaphoreIsBusy(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder := newSemaphore(s, 2, warlock.WithOwner("web-3"))
		take(t, holder, 2)
		for name, sem := range map[string]*warlock.Semaphore{
			"another process": newSemaphore(s, 2, warlock.WithRetry(2, time.Millisecond)),
			"the same":        holder,
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := sem.Acquire(ctx)
			busy := new(warlock.BusyError)
			if !errors.As(err, &busy) || busy.Owner != "web-3" || busy.Holder == "" {
				t.Errorf("%s: Acquire returns %v", name, err)
			}
			locktest.Contains(t, fmt.Sprint(err), `acquire "`+locktest.Key+`"`, "all permits are held or waited for, one is held by web-3")
		}
		status, err := warlock.Inspect(t.Context(), s.Client(), locktest.Key)
		if err != nil || status.Mode != warlock.ModePermit || len(status.Holders) != 2 || status.Limit != 2 ||
			status.Holders[0].Owner != "web-3" {
			t.Errorf("Inspect returns %+v, %v", status, err)
		}
		giveBack(t, holder, 2)
	})
}

// The limit is lowered while a release and a try are in flight and a goroutine waits behind the
// try. The try is refused, and the waiter cannot join the queue until the release is answered.
func TestLimitIsLoweredDuringATryAndARelease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line, other := new(redistest.Line), newSemaphore(s, 3)
		sem := warlock.NewSemaphore(line.Client(s), locktest.Key, 2, locktest.Long)
		take(t, sem, 1)
		take(t, other, 2)
		delays := map[int]time.Duration{1: 200 * time.Millisecond, 2: 100 * time.Millisecond}
		line.Break(func(n int) redistest.Fault { time.Sleep(delays[n]); return redistest.None })
		released := locktest.Result(func() error { return sem.ReleaseContext(t.Context()) })
		s.Settle()
		tried := locktest.Result(func() error {
			if ok, err := sem.TryAcquireContext(t.Context()); ok || err != nil {
				return fmt.Errorf("TryAcquireContext: %v, %v, want false, nil", ok, err)
			}
			return nil
		})
		s.Settle()
		acquired := locktest.Result(func() error { return sem.Acquire(t.Context()) })
		s.Settle()
		sem.SetLimit(1)
		if err := errors.Join(<-tried, <-released); err != nil {
			t.Error(err)
		}
		giveBack(t, other, 2)
		if err := locktest.Wait(t, acquired, "the waiter gets a permit"); err != nil {
			t.Fatal(err)
		}
		giveBack(t, sem, 1)
		locktest.OnlyFence(t, s)
	})
}
