package systemtest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// OnConnect runs on the goroutine that needs a connection.
func TestPanicOfOnConnect(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, newFace := range locktest.Faces {
		for what, c := range locktest.HookedCalls {
			t.Run(name+"/"+what, func(t *testing.T) {
				t.Parallel()
				s := redistest.Start(t)
				var broken atomic.Bool
				client := s.Client(func(o *redis.Options) {
					o.OnConnect = func(context.Context, *redis.Conn) error {
						if broken.Load() {
							panic(locktest.ErrOfHook)
						}
						return nil
					}
				})
				f := newFace(client, locktest.Long)
				locktest.LockFace(t, f)
				if !c.Held {
					locktest.UnlockFace(t, f)
				}
				broken.Store(true)
				breakConnections(s)
				if v := locktest.ValueOf(func() { c.Call(t, f) }); v != locktest.ErrOfHook {
					t.Errorf("%s panicked with %v, want the value of OnConnect", what, v)
				}
				broken.Store(false)
				if what == "Extend" {
					locktest.UnlockFace(t, f)
				}
				locktest.OnlyFence(t, s)
				locktest.LockFace(t, f)
				locktest.UnlockFace(t, f)
			})
		}
	}
}

// go-redis dials on a goroutine of its own, and makes an error of a panic
// there. So a Lock waits until the hook is mended.
func TestPanicOfADialHook(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			hook, client := new(locktest.BrokenHook), s.Client(locktest.NoRetries)
			client.AddHook(hook.Hook())
			f := newFace(client, locktest.Long)
			breaks := func() { panic(locktest.ErrOfHook) }
			hook.Dials.Store(&breaks)
			if ok, err := f.TryLockContext(t.Context()); ok || !errors.Is(err, warlock.ErrUnavailable) {
				t.Errorf("TryLockContext: %v, %v, want ErrUnavailable", ok, err)
			}
			var dials atomic.Int64
			counts := func() {
				dials.Add(1)
				panic(locktest.ErrOfHook)
			}
			hook.Dials.Store(&counts)
			done := locktest.Result(func() error { f.Lock(); return nil })
			redistest.Eventually(t, func() bool { return dials.Load() >= 3 }, "Lock goes on trying")
			hook.Mend()
			locktest.Wait(t, done, "Lock returns")
			f.Unlock()
			locktest.OnlyFence(t, s)
		})
	}
}

// A panic in LockAll, at each of its requests, leaves none of its ids locked.
func TestPanicOfAHookInLockAll(t *testing.T) {
	for when, place := range locktest.HookTimes {
		for n := range 6 {
			t.Run(fmt.Sprint(when, "/request ", n), func(t *testing.T) {
				t.Parallel()
				s := redistest.Start(t)
				hook, client := new(locktest.BrokenHook), s.Client()
				client.AddHook(hook.Hook())
				k, other := warlock.NewKeyed(client, locktest.Prefix, locktest.Long), locktest.NewKeyed(s, locktest.Long)
				lockAll := func() {
					unlock, err := k.LockAll(locktest.Within(t), "1", "2", "3", "4", "5", "6")
					if err != nil {
						t.Error(err)
						return
					}
					unlock()
				}
				lockAll()
				other.Lock("3") // so that LockAll lets go of those behind it
				var calls atomic.Int64
				breaks := func() {
					if calls.Add(1) == int64(n+1) {
						panic(locktest.ErrOfHook)
					}
				}
				place(hook).Store(&breaks)
				ended := make(chan any, 1)
				go func() { ended <- locktest.ValueOf(lockAll) }()
				redistest.Eventually(t, func() bool { return calls.Load() > int64(n) }, "the hook breaks")
				other.Unlock("3")
				const tries = 2 // at least so many requests come first, which have a caller
				if v := locktest.Wait(t, ended, "LockAll ends"); v != locktest.ErrOfHook && (v != nil || n < tries) {
					t.Errorf("LockAll panicked with %v, want the hook's own value", v)
				}
				hook.Mend()
				redistest.Eventually(t, func() bool { return k.Len() == 0 }, "no id is in use")
				locktest.OnlyFence(t, s)
				lockAll()
				locktest.OnlyFence(t, s)
			})
		}
	}
}

// A panic of a hook in the mailbox, which dials by itself, ends nothing: the
// waiter asks at intervals.
func TestPanicOfAHookInAMailbox(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			holder, hook, client := locktest.NewMutex(s, locktest.Long), new(locktest.BrokenHook), s.Client()
			f := newFace(client, locktest.Long)
			locktest.LockFace(t, f) // connects
			locktest.UnlockFace(t, f)
			client.AddHook(hook.Hook())
			locktest.Lock(t, holder)
			var dials atomic.Int64
			breaks := func() {
				dials.Add(1)
				panic(locktest.ErrOfHook)
			}
			hook.Dials.Store(&breaks)
			done := locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
			redistest.Eventually(t, func() bool { return dials.Load() >= 2 }, "the mailbox dials")
			locktest.Unlock(t, holder)
			if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
				t.Fatal(err)
			}
			locktest.UnlockFace(t, f)
			locktest.OnlyFence(t, s)
		})
	}
}
