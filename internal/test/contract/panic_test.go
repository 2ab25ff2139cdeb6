package contract_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A panic of a hook reaches the caller with its value. The lock works
// afterwards, and nothing is left of the call in Redis.
func TestPanicOfAHook(t *testing.T) {
	t.Parallel() // sweeps take a second
	for name, newFace := range locktest.Faces {
		for when, place := range locktest.HookTimes {
			for what, c := range locktest.HookedCalls {
				t.Run(fmt.Sprint(name, "/", what, "/", when), func(t *testing.T) {
					t.Parallel()
					redistest.Each(t, func(t *testing.T, s *redistest.Server) {
						hook, client := new(locktest.BrokenHook), s.Client()
						client.AddHook(hook.Hook())
						f := newFace(client, locktest.Long)
						locktest.LockFace(t, f) // loads the scripts
						locktest.UnlockFace(t, f)
						if c.Held {
							locktest.LockFace(t, f)
						}
						breaks := func() { panic(locktest.ErrOfHook) }
						place(hook).Store(&breaks)
						if v := locktest.ValueOf(func() { c.Call(t, f) }); v != locktest.ErrOfHook {
							t.Errorf("%s panicked with %v, want the hook's own value", what, v)
						}
						hook.Mend()
						if what == "Extend" {
							locktest.UnlockFace(t, f)
						}
						locktest.OnlyFence(t, s)
						locktest.LockFace(t, f)
						locktest.UnlockFace(t, f)
						locktest.OnlyFence(t, s)
					})
				})
			}
		}
	}
}

// A hook that ends its goroutine, as t.FailNow does, leaves the turn to others.
func TestHookThatExits(t *testing.T) {
	t.Parallel() // sweeps take a second
	for name, newFace := range locktest.Faces {
		for when, place := range locktest.HookTimes {
			for what, c := range locktest.HookedCalls {
				t.Run(fmt.Sprint(name, "/", what, "/", when), func(t *testing.T) {
					t.Parallel()
					redistest.Each(t, func(t *testing.T, s *redistest.Server) {
						hook, client := new(locktest.BrokenHook), s.Client()
						client.AddHook(hook.Hook())
						f := newFace(client, locktest.Long)
						locktest.LockFace(t, f) // loads the scripts
						locktest.UnlockFace(t, f)
						if c.Held {
							locktest.LockFace(t, f)
						}
						var once sync.Once
						breaks := func() { once.Do(runtime.Goexit) }
						place(hook).Store(&breaks)
						ended := make(chan struct{})
						go func() {
							defer close(ended)
							c.Call(t, f)
						}()
						locktest.Wait(t, ended, what+" ends")
						hook.Mend()
						if f.Lease() != nil {
							locktest.UnlockFace(t, f)
						}
						locktest.LockFace(t, f)
						locktest.UnlockFace(t, f)
						locktest.OnlyFence(t, s)
					})
				})
			}
		}
	}
}

// manyIDs returns so many ids that their requests go in batches.
func manyIDs() (ids []string) {
	for i := range 100 {
		ids = append(ids, fmt.Sprint("batch ", i))
	}
	return ids
}

// A hook that breaks while requests go in batches, on goroutines of the
// library, fails each call in a batch. A panic reaches the caller of each.
func TestPanicOfAHookUnderBatches(t *testing.T) {
	for name, breaks := range map[string]func(){
		"panics": func() { panic(locktest.ErrOfHook) },
		"exits":  runtime.Goexit,
	} {
		for when, place := range locktest.HookTimes {
			t.Run(name+"/"+when, func(t *testing.T) {
				t.Parallel()
				redistest.Each(t, func(t *testing.T, s *redistest.Server) {
					hook, client := &locktest.BrokenHook{Batched: make(chan struct{})}, s.Client()
					k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
					k.Lock(locktest.ID) // loads the scripts
					k.Unlock(locktest.ID)
					client.AddHook(hook.Hook())
					late := func() { // the first requests go by themselves until others have gathered
						<-hook.Batched
						breaks()
					}
					place(hook).Store(&late)
					eachOf(t, manyIDs(), func(id string) {
						v := locktest.ValueOf(func() {
							if ok, err := k.TryLockContext(locktest.Within(t), id); ok || err == nil {
								t.Errorf("TryLockContext: %v, %v, want an error", ok, err)
							}
						})
						if name == "panics" && v != locktest.ErrOfHook {
							t.Errorf("TryLockContext panicked with %v, want the hook's own value", v)
						}
					})
					hook.Mend()
					locktest.Unused(t, k)
					locktest.OnlyFence(t, s)
					eachOf(t, manyIDs(), func(id string) {
						if err := k.LockContext(locktest.Within(t), id); err != nil {
							t.Error(err)
							return
						}
						k.Unlock(id)
					})
					locktest.Unused(t, k)
					locktest.OnlyFence(t, s)
				})
			})
		}
	}
}

// A renewal that a hook ends has failed, and Observers hear of it. The next one keeps the
// lease.
func TestHookEndsARenewal(t *testing.T) {
	for name, breaks := range map[string]func(){
		"panics": func() { panic(locktest.ErrOfHook) }, "exits": runtime.Goexit,
	} {
		for face, newFace := range locktest.Faces {
			t.Run(name+"/"+face, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					const ttl = 9 * time.Second
					n, hook, client := new(locktest.Notebook), new(locktest.BrokenHook), s.Client()
					client.AddHook(hook.Hook())
					f := newFace(client, ttl, warlock.WithObserver(n))
					locktest.LockFace(t, f)
					hook.Before.Store(&breaks)
					time.Sleep(ttl/3 + time.Second)
					if got := locktest.KindsOf(n.Copied()); !strings.Contains(got, "renewal failed") {
						t.Errorf("the events are %q", got)
					}
					hook.Mend()
					time.Sleep(ttl)
					locktest.UnlockFace(t, f)
				})
			})
		}
	}
}

// eachOf runs f for all of ids at a time, each on a goroutine that f may end.
func eachOf(t *testing.T, ids []string, f func(id string)) {
	t.Helper()
	var group sync.WaitGroup
	for _, id := range ids {
		group.Go(func() { f(id) })
	}
	ended := make(chan struct{})
	go func() {
		group.Wait()
		close(ended)
	}()
	locktest.Wait(t, ended, "all calls end")
}

// A panic of a hook in a renewal ends nothing: the lease is renewed when the
// hook is mended.
func TestPanicOfAHookInARenewal(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, newFace := range locktest.Faces {
		for ends, breaks := range map[string]func(){"panics": func() { panic(locktest.ErrOfHook) }, "exits": runtime.Goexit} {
			t.Run(name+"/"+ends, func(t *testing.T) {
				t.Parallel()
				redistest.Each(t, func(t *testing.T, s *redistest.Server) {
					hook, client := new(locktest.BrokenHook), s.Client()
					client.AddHook(hook.Hook())
					f := newFace(client, 4*time.Second)
					l := locktest.LockFace(t, f)
					first := l.Deadline()
					broken := make(chan struct{})
					once := func() {
						hook.Mend()
						close(broken)
						breaks()
					}
					hook.Before.Store(&once)
					locktest.Wait(t, broken, "a renewal meets the hook")
					redistest.Eventually(t, func() bool { return l.Deadline().After(first) }, "the lease is renewed")
					if err := l.Context().Err(); err != nil {
						t.Errorf("the lease ended: %v", context.Cause(l.Context()))
					}
					locktest.UnlockFace(t, f)
					locktest.OnlyFence(t, s)
				})
			})
		}
	}
}

// A lease runs out because a hook panics in each renewal. The unlock reports the loss and its
// cause. It does not panic, because the renewals were not its requests.
func TestUnlockAfterRenewalsPanicked(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				hook, client := new(locktest.BrokenHook), s.Client()
				client.AddHook(hook.Hook())
				f := newFace(client, time.Second)
				locktest.LockFace(t, f)
				breaks := func() { panic(locktest.ErrOfHook) }
				hook.Before.Store(&breaks)
				time.Sleep(2 * time.Second)
				hook.Mend()
				err := f.UnlockContext(t.Context())
				if !errors.Is(err, warlock.ErrLeaseLost) {
					t.Fatalf("UnlockContext: %v, want ErrLeaseLost", err)
				}
				locktest.Contains(t, err.Error(), locktest.ErrOfHook.Error())
			})
		})
	}
}

// A faulty is a Clock and a slog.Handler that panics once, at the nth use by a goroutine that runs
// callFaulty. On a goroutine of the library a panic would end the process.
type faulty struct {
	clockwork.Clock
	slog.Handler
	n atomic.Int64
}

var errFaulty = errors.New("the clock or the log is broken")

func (f *faulty) use() {
	stack := make([]byte, 1<<14)
	ours := strings.Contains(string(stack[:runtime.Stack(stack, false)]), "callFaulty")
	if ours && f.n.Add(-1) == 0 {
		panic(errFaulty)
	}
}

func (f *faulty) Now() time.Time                           { f.use(); return time.Now() }
func (f *faulty) Since(t time.Time) time.Duration          { f.use(); return time.Since(t) }
func (f *faulty) Until(t time.Time) time.Duration          { f.use(); return time.Until(t) }
func (f *faulty) Enabled(context.Context, slog.Level) bool { f.use(); return true }

func (f *faulty) AfterFunc(d time.Duration, fn func()) clockwork.Timer {
	f.use()
	return f.Clock.AfterFunc(d, fn)
}

// callFaulty locks f when it is free and when it is held, and unlocks it after the lease was lost.
func callFaulty(t *testing.T, s *redistest.Server, f locktest.Face) {
	f.Lock()
	f.Unlock()
	f.Lock()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if f.LockContext(ctx) == nil { // it reads
		f.Unlock()
	}
	s.Mini.FlushAll()
	f.Unlock() // logs the loss
}

// The library calls the user's Clock with its mutexes held. Wherever the Clock or the log panics,
// the caller gets that panic, and later calls still end with their contexts.
func TestPanicLeavesNoMutexLocked(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			for n, panicked := int64(1), true; panicked; n++ {
				redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
					user := &faulty{Clock: clockwork.NewRealClock(), Handler: slog.DiscardHandler}
					user.n.Store(n)
					f := newFace(s.Client(), 10*time.Second,
						warlock.WithClock(user), warlock.WithLogger(slog.New(user)))
					v := locktest.ValueOf(func() { callFaulty(t, s, f) })
					if panicked = user.n.Load() <= 0; panicked != (v == errFaulty) {
						t.Errorf("use %d: the call panicked with %v", n, v)
					}
					_ = f.UnlockContext(t.Context()) // it may be held still
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					if f.LockContext(ctx) == nil {
						f.Unlock()
					}
				})
			}
		})
	}
}

// A panic that the library recovers fails the tests, unless a test has injected it.
func TestUnexpectedPanicFailsTheTests(t *testing.T) {
	const child = "WARLOCK_TEST_UNEXPECTED_PANIC"
	if os.Getenv(child) != "" {
		client := redistest.StartMini(t).Client()
		var missing *redis.Options
		client.AddHook(redistest.Before(func(redis.Cmder) { missing.DB++ }))
		locktest.ValueOf(warlock.NewMutex(client, locktest.Key, locktest.Long).Lock)
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1")
	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Error("the test passes")
	}
	locktest.Contains(t, string(out), "no test injected", "nil pointer dereference")
}
