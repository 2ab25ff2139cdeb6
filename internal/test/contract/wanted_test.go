package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// A holder learns that another goroutine of its process waits, at once, and that another process
// does, by its next renewal. It does not learn of tries.
func TestWanted(t *testing.T) {
	const ttl = time.Second
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				f := newFace(s.Client(), ttl)
				for where, other := range map[string]locktest.Face{
					"here": f, "elsewhere": locktest.Faces["RWMutex writes"](s.Client(), ttl),
				} {
					if where == "here" && f.Reads() {
						continue // another reader has the lock too
					}
					l := locktest.LockFace(t, f)
					wanted := l.Wanted()
					if other.TryLock() || isClosed(wanted) {
						t.Errorf("%s: a try gets the lock, or tells the holder", where)
					}
					waits := locktest.Result(func() error { return other.LockContext(locktest.Within(t)) })
					locktest.Wait(t, wanted, "the holder learns that a goroutine waits "+where)
					if !isClosed(l.Wanted()) {
						t.Errorf("%s: the next call says that nobody waits", where)
					}
					locktest.UnlockFace(t, f)
					if err := locktest.Wait(t, waits, "the waiter has the lock"); err != nil {
						t.Fatal(err)
					}
					if isClosed(other.Lease().Wanted()) {
						t.Errorf("%s: the next holder hears of itself", where)
					}
					locktest.UnlockFace(t, other)
				}
				f.Unused(t)
			})
		})
	}
}

// Without renewals, a holder does not learn that another process waits.
func TestWantedWithoutRenewal(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, time.Second, warlock.WithoutRenewal())
		l := locktest.Lock(t, m)
		wanted, other := l.Wanted(), locktest.NewMutex(s, time.Second)
		waits := locktest.Result(func() error { return other.LockContext(locktest.Within(t)) })
		locktest.Wait(t, l.Context().Done(), "the lease ends")
		if isClosed(wanted) {
			t.Error("the holder has learnt that another process waits")
		}
		m.Unlock()
		if err := locktest.Wait(t, waits, "the waiter has the lock"); err != nil {
			t.Error(err)
		}
		other.Unlock()
	})
}

// A process that is told of others learns at once that one waits: its lease is not due for a
// renewal.
func TestWantedOfARetainedLock(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		f := locktest.Faces["Mutex"](s.Client(), locktest.Long, warlock.WithRetention(time.Minute))
		redistest.Eventually(t, func() bool { // it is retained from its second use on
			locktest.LockFace(t, f)
			locktest.UnlockFace(t, f)
			s.Settle()
			return s.Get(locktest.Key) != ""
		}, "the lock is retained")
		l := locktest.LockFace(t, f)
		waits := locktest.Result(func() error { return locktest.NewMutex(s, locktest.Long).LockContext(locktest.Within(t)) })
		locktest.Wait(t, l.Wanted(), "the holder learns that another process waits")
		locktest.UnlockFace(t, f)
		if err := locktest.Wait(t, waits, "the waiter has the lock"); err != nil {
			t.Error(err)
		}
	})
}

// A holder of a permit learns that somebody waits for one. If it lets go, no other need.
func TestWantedPermit(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 2, ttl)
		other := warlock.NewSemaphore(s.Client(), locktest.Key, 2, ttl)
		holds, stop, done := make(chan struct{}), make(chan struct{}), make(chan error, 2)
		for range 2 {
			go func() {
				done <- sem.Do(locktest.Within(t), func(ctx context.Context) error {
					wanted := warlock.LeaseFrom(ctx).Wanted()
					holds <- struct{}{}
					select {
					case <-wanted:
					case <-stop:
					}
					return nil
				})
			}()
			locktest.Wait(t, holds, "a goroutine has a permit")
		}
		take(t, other, 1)
		close(stop)
		for range 2 {
			if err := locktest.Wait(t, done, "a holder lets go"); err != nil {
				t.Error(err)
			}
		}
		giveBack(t, other, 1)
	})
}
