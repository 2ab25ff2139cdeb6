package contract_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Client hooks are user code, and the library also calls them on its own goroutines. A
// hook's panic must reach the caller or become an error. It must never crash the process.

// hookFailures lists the ways a hook can fail to return. t.FailNow calls runtime.Goexit.
var hookFailures = map[string]func(){
	"panics": func() { panic(locktest.ErrHookPanic) },
	"exits":  runtime.Goexit,
}

// hookedClient returns a client and a pointer to a function that the client
// calls at the given moment of each request: "before", "after" or "OnConnect".
func hookedClient(s *redistest.Server, moment string) (*redis.Client, *atomic.Pointer[func()]) {
	hook := new(locktest.BrokenHook)
	at := &hook.Before
	if moment == "after" {
		at = &hook.After
	}
	if moment != "OnConnect" {
		client := s.Client()
		client.AddHook(hook.Hook())
		return client, at
	}
	return s.Client(func(o *redis.Options) {
		o.OnConnect = func(context.Context, *redis.Conn) error {
			if f := at.Load(); f != nil {
				(*f)()
			}
			return nil
		}
	}), at
}

// breakOnce makes the hook call end on its next invocation only.
func breakOnce(at *atomic.Pointer[func()], end func()) {
	once := func() {
		if at.Swap(nil) != nil {
			end()
		}
	}
	at.Store(&once)
}

// goRecover runs f in a new goroutine and sends its panic value, or nil, when that ends.
func goRecover(f func()) <-chan any {
	ended := make(chan any, 1)
	go func() {
		defer func() { ended <- recover() }()
		f()
	}()
	return ended
}

// A hook's panic value reaches the caller. After a panic or Goexit, the call
// leaves nothing in Redis and the lock is still usable.
func TestHookBreaksACall(t *testing.T) {
	for how := range hookFailures {
		for _, moment := range redistest.SampleFirst("after", "before", "OnConnect") {
			for _, call := range []string{"Lock", "LockContext", "TryLock", "Extend", "Unlock"} {
				t.Run(how+"/"+moment+"/"+call, func(t *testing.T) {
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						testHookBreaksACall(t, s, how, moment, call)
					})
				})
			}
		}
	}
}

func testHookBreaksACall(t *testing.T, s *redistest.Server, how, moment, call string) {
	client, at := hookedClient(s, moment)
	ctx, f := locktest.Context(t), locktest.Lockers["Keyed writes"](client, locktest.LongTTL)
	mustMatch(t, f.Do(ctx, noWork), nil)
	if call == "Extend" || call == "Unlock" {
		f.Lock()
	}
	if moment == "OnConnect" {
		dropConnections(s)
	}
	breakOnce(at, hookFailures[how])
	ended := goRecover(map[string]func(){
		"Lock":        f.Lock,
		"LockContext": func() { _ = f.LockContext(ctx) },
		"TryLock":     func() { f.TryLock() },
		"Extend":      func() { _ = f.Lease().Extend(ctx, time.Hour) },
		"Unlock":      f.Unlock,
	}[call])
	v := locktest.WaitWithin(t, maxPoll, ended, "the call ends") // after Goexit, it retries
	if how == "panics" && v != locktest.ErrHookPanic {
		t.Errorf("the call panicked with %v, want the hook's value", v)
	}
	if f.Lease() != nil {
		locktest.MustUnlock(t, f)
	}
	time.Sleep(repeatReleaseDelay)
	locktest.AssertOnlyFences(t, s)
	f.AssertUnused(t)
	succeedsBy(t, 0, goCall(ctx, doing(f.Do)))
}

// A library goroutine sends each batch. A failing hook fails every call in the
// batch, and its panic reaches every caller.
func TestHookBreaksABatch(t *testing.T) {
	for how, fail := range hookFailures {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client, at := hookedClient(s, "after")
			k, ids := keyedOf(client), numberedIDs(20)
			mustMatch(t, k.Do(t.Context(), locktest.ID, noWork), nil)
			at.Store(new(func() {
				time.Sleep(20 * time.Millisecond) // the other requests are batched meanwhile
				fail()
			}))
			var calls []<-chan any
			for _, id := range ids {
				calls = append(calls, goRecover(func() {
					if ok, err := k.TryLockContext(t.Context(), id); ok || err == nil {
						t.Errorf("TryLockContext: %v, %v, want an error", ok, err)
					}
				}))
			}
			for _, ended := range calls {
				if v := <-ended; how == "panics" && v != locktest.ErrHookPanic {
					t.Errorf("TryLockContext panicked with %v, want the hook's value", v)
				}
			}
			at.Store(nil)
			time.Sleep(repeatReleaseDelay + maxPoll)
			locktest.AssertUnused(t, k)
			locktest.AssertOnlyFences(t, s)
			lockAllOf(t, k, ids)()
		})
	}
}

// No ID stays locked, whichever of LockAll's requests panics.
func TestHookBreaksLockAll(t *testing.T) {
	for _, moment := range redistest.SampleFirst("after", "before") {
		for n := range int64(6) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, at := hookedClient(s, moment)
				k, other := keyedOf(client), keyedOf(s.Client())
				lockAll := func() { lockAllOf(t, k, numberedIDs(6))() }
				lockAll()
				lockAll() // the next batch is merged
				time.Sleep(time.Millisecond)
				other.RLock("2") // LockAll will release the later IDs, and wait
				var requests atomic.Int64
				at.Store(new(func() {
					if requests.Add(1) == n+1 {
						panic(locktest.ErrHookPanic)
					}
				}))
				ended := goRecover(lockAll)
				s.WaitIdle()
				other.RUnlock("2")
				v := locktest.WaitWithin(t, repeatReleaseDelay, ended, "LockAll ends")
				// A later request may run in the background.
				if v != locktest.ErrHookPanic && (v != nil || n < 2) {
					t.Errorf("request %d: LockAll panicked with %v, want the hook's value", n, v)
				}
				time.Sleep(repeatReleaseDelay)
				locktest.AssertUnused(t, k)
				locktest.AssertOnlyFences(t, s)
			})
		}
	}
}

// The retry keeps the lease. If the hook breaks every renewal, Unlock reports the loss. It does
// not panic, because it did not send those requests.
func TestHookBreaksARenewal(t *testing.T) {
	for how, fail := range hookFailures {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client, at := hookedClient(s, "before")
			m := mutexOf(client)
			l := locktest.Lock(t, m)
			breakOnce(at, fail)
			time.Sleep(2 * time.Minute)
			mustMatch(t, l.Context().Err(), nil)
			at.Store(&fail)
			<-l.Context().Done()
			at.Store(nil)
			err := m.UnlockContext(t.Context())
			mustMatch(t, err, warlock.ErrLeaseLost)
			if how == "panics" {
				locktest.Contains(t, err.Error(), locktest.ErrHookPanic.Error())
			}
		})
	}
}

// The subscriber dials on a library goroutine. While that panics, the waiter polls.
func TestHookBreaksADial(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, holder := s.Client(), mutexOf(s.Client())
		m := mutexOf(client)
		locktest.LockOnce(t, m) // connects
		client.AddHook(dialing(func(context.Context, string, string) (net.Conn, error) {
			panic(locktest.ErrHookPanic)
		}))
		holder.Lock()
		time.AfterFunc(time.Second, holder.Unlock)
		succeedsBy(t, time.Second+maxPoll, goCall(t.Context(), doing(m.Do)))
	})
}

// A faulty is a Clock and slog.Handler that panics once, on its nth use from within
// callFaulty. It ignores other goroutines, where a panic would crash the process.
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

func (f *faulty) Now() time.Time { f.use(); return time.Now() }

func (f *faulty) Since(t time.Time) time.Duration { f.use(); return time.Since(t) }

func (f *faulty) Until(t time.Time) time.Duration { f.use(); return time.Until(t) }

func (f *faulty) Enabled(context.Context, slog.Level) bool { f.use(); return true }

func (f *faulty) AfterFunc(d time.Duration, fn func()) clockwork.Timer {
	f.use()
	return f.Clock.AfterFunc(d, fn)
}

// callFaulty locks f while free and while held, then unlocks it after losing the lease.
func callFaulty(t *testing.T, s *redistest.Server, f locktest.Locker) {
	f.Lock()
	f.Unlock()
	f.Lock()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if f.LockContext(ctx) == nil { // f is a read lock
		f.Unlock()
	}
	s.Do("FLUSHALL")
	f.Unlock() // logs the loss
}

// The library calls the user's Clock while holding its mutexes. Wherever the Clock or
// logger panics, the caller gets the panic, and later calls still honor their contexts.
func TestPanicLeavesNoMutexLocked(t *testing.T) {
	for name, newLocker := range redistest.Sample(locktest.Lockers, "Mutex") {
		t.Run(name, func(t *testing.T) {
			for n, panicked := int64(1), true; panicked; n++ {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					user := &faulty{Clock: clockwork.NewRealClock(), Handler: slog.DiscardHandler}
					user.n.Store(n)
					f := newLocker(s.Client(), 10*time.Second,
						warlock.WithClock(user), warlock.WithLogger(slog.New(user)))
					v := locktest.PanicValue(func() { callFaulty(t, s, f) })
					if panicked = user.n.Load() <= 0; panicked != (v == errFaulty) {
						t.Errorf("use %d: the call panicked with %v", n, v)
					}
					_ = f.UnlockContext(t.Context()) // it may still be held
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
