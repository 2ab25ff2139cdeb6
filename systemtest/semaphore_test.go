package systemtest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func init() { roles["hold permits"] = holdPermitsRole }

// permits is how many a child holds, and how many are left for the test.
const permits = 2

func newSemaphore(s *redistest.Server, ttl time.Duration) *warlock.Semaphore {
	return warlock.NewSemaphore(s.Client(), locktest.Key, 2*permits, ttl)
}

func holdPermitsRole() {
	sem := warlock.NewSemaphore(roleClient(), locktest.Key, 2*permits, roleTTL())
	ctx := context.Background()
	if err := sem.Acquire(ctx); err != nil {
		panic(err)
	}
	err := sem.Do(ctx, func(ctx context.Context) error {
		sayFound(warlock.LeaseFrom(ctx), sem.ReleaseContext)
		return nil
	})
	if err != nil && !errors.Is(err, warlock.ErrLeaseLost) {
		panic(err)
	}
}

// takeAll takes all permits that the child leaves, and returns what waits for the child's.
func takeAll(t *testing.T, sem *warlock.Semaphore) (waiters []<-chan error) {
	t.Helper()
	for range permits {
		if err := sem.Acquire(locktest.Within(t)); err != nil {
			t.Fatal(err)
		}
	}
	for range permits {
		waiters = append(waiters, locktest.Result(func() error { return sem.Acquire(locktest.Within(t)) }))
	}
	return waiters
}

// The permits of a process that was killed are free after at most one ttl, and those of others
// stay.
func TestHolderOfPermitsIsKilled(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = locktest.Short
	s := redistest.Start(t)
	c := startChild(t, s, "hold permits", ttl)
	c.held()
	sem := newSemaphore(s, ttl)
	waiters := takeAll(t, sem)
	renewedFor(t, s, locktest.Key, 2*ttl, func() {})
	if n := s.Do("ZCARD", locktest.Readers); n != int64(2*permits) {
		t.Fatalf("%d permits are held, want %d", n, 2*permits)
	}
	c.kill()
	dead := locktest.Stopwatch(t)
	for _, w := range waiters {
		if err := locktest.Wait(t, w, "a permit is taken over"); err != nil {
			t.Error(err)
		}
	}
	if after := dead(); after > ttl+200*time.Millisecond {
		t.Errorf("taken over %v after the kill, want within the ttl and 200 ms", after)
	}
	for range 2 * permits {
		sem.Release()
	}
	locktest.OnlyFence(t, s)
}

// A process that was stopped past its ttl finds its permits lost.
func TestHolderOfPermitsIsStopped(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = locktest.Short
	s := redistest.Start(t)
	c := startChild(t, s, "hold permits", ttl)
	c.held()
	c.stop()
	sem := newSemaphore(s, locktest.Long)
	for _, w := range takeAll(t, sem) {
		if err := locktest.Wait(t, w, "a permit is taken over"); err != nil {
			t.Error(err)
		}
	}
	c.goOn()
	if _, err := c.in.Write([]byte("\n")); err != nil {
		t.Fatal(err)
	}
	if got, want := locktest.Wait(t, c.lines, "the child goes on"), "found true true true"; got != want {
		t.Errorf("the child says %q, want %q", got, want)
	}
	for range 2 * permits {
		if err := sem.ReleaseContext(locktest.Within(t)); err != nil {
			t.Error(err)
		}
	}
	locktest.OnlyFence(t, s)
}

// The server's clock steps back while a goroutine waits for a permit. It gets there, and no permit
// is had beside those that are held.
func TestSemaphoreOverAStepBack(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.StartWithClock(t)
	holder, waiter := newSemaphore(s, locktest.Long), newSemaphore(s, locktest.Long)
	for range 2 * permits {
		if err := holder.Acquire(locktest.Within(t)); err != nil {
			t.Fatal(err)
		}
	}
	waited := locktest.Result(func() error { return waiter.Acquire(locktest.Within(t)) })
	locktest.Queues(t, s, 1)
	s.SetClock(-2 * time.Minute)
	if waiter.TryAcquire() || newSemaphore(s, locktest.Long).TryAcquire() {
		t.Error("a permit is had beside those that are held")
	}
	holder.Release()
	if err := locktest.Wait(t, waited, "the waiter has a permit"); err != nil {
		t.Error(err)
	}
	for range 2*permits - 1 {
		holder.Release()
	}
	waiter.Release()
	locktest.OnlyFence(t, s)
}

// Redis restarts empty while permits are held and waited for. The holders learn of it, and each
// waiter gets there.
func TestSemaphoreOfAServerThatRestarts(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	sem := newSemaphore(s, locktest.Short)
	var ended []<-chan error
	for range 2 * permits {
		ended = append(ended, locktest.Result(func() error {
			return sem.Do(locktest.Within(t), func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			})
		}))
	}
	redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Readers) == int64(2*permits) }, "all permits are held")
	waiter := newSemaphore(s, locktest.Long)
	waited := locktest.Result(func() error { return waiter.Acquire(locktest.Within(t)) })
	locktest.Queues(t, s, 1)
	s.Kill()
	s.Restart()
	for _, e := range ended {
		if err := locktest.Wait(t, e, "the holder learns of it"); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Do returns %v", err)
		}
	}
	if err := locktest.Wait(t, waited, "the waiter has a permit"); err != nil {
		t.Error(err)
	}
	waiter.Release()
}
