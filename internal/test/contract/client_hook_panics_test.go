package contract_test

import (
	"context"
	"errors"
	"fmt"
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

type hookedCall struct {
	call          func(context.Context, locktest.Locker)
	held, unlocks bool
}

var hookedCalls = map[string]hookedCall{
	"Lock":    {call: func(_ context.Context, f locktest.Locker) { f.Lock() }},
	"TryLock": {call: func(_ context.Context, f locktest.Locker) { f.TryLock() }},
	"LockContext": {call: func(ctx context.Context, f locktest.Locker) {
		_ = f.LockContext(context.WithoutCancel(ctx))
	}},
	"LockContext with a deadline": {call: func(ctx context.Context, f locktest.Locker) {
		_ = f.LockContext(ctx)
	}},
	"TryLockContext": {call: func(ctx context.Context, f locktest.Locker) {
		_, _ = f.TryLockContext(ctx)
	}},
	"Extend": {held: true, call: func(ctx context.Context, f locktest.Locker) {
		_ = f.Lease().Extend(ctx, 2*locktest.LongTTL)
	}},
	"Unlock": {held: true, unlocks: true, call: func(_ context.Context, f locktest.Locker) {
		f.Unlock()
	}},
	"UnlockContext": {held: true, unlocks: true, call: func(ctx context.Context, f locktest.Locker) {
		_ = f.UnlockContext(ctx)
	}},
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
			for name, c := range redistest.SampleFor(how, hookFailures, hookedCalls) {
				forLockers(t, how+"/"+moment+"/"+name,
					func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
						c.test(t, s, newLocker, how, moment)
					})
			}
		}
	}
}

func (c hookedCall) test(
	t *testing.T, s *redistest.Server, newLocker locktest.NewLocker, how, moment string,
) {
	client, at := hookedClient(s, moment)
	f := newLocker(client, locktest.LongTTL)
	f.Lock()
	f.Unlock()
	if c.held {
		f.Lock()
	}
	if moment == "OnConnect" {
		dropConnections(s)
	}
	breakOnce(at, hookFailures[how])
	ctx := locktest.Context(t)
	ended := goRecover(func() { c.call(ctx, f) })
	if how == "exits" { // if a library goroutine exited, the call retries
		locktest.WaitWithin(t, minPoll, ended, "the call ends")
	} else if v := locktest.Wait(t, ended, "the call ends"); v != locktest.ErrHookPanic {
		t.Errorf("the call panicked with %v, want the hook's value", v)
	}
	if f.Lease() != nil {
		locktest.MustUnlock(t, f)
	}
	if c.unlocks && moment != "after" { // the release was not sent
		time.Sleep(repeatReleaseDelay)
	}
	locktest.AssertOnlyFences(t, s)
	f.AssertUnused(t)
	succeedsBy(t, 0, goCall(t.Context(), f.LockContext))
	locktest.MustUnlock(t, f)
	locktest.AssertOnlyFences(t, s)
}

// A library goroutine sends each batch. A failing hook fails every call in the
// batch, and its panic reaches every caller.
func TestHookBreaksABatch(t *testing.T) {
	for how := range hookFailures {
		for _, moment := range redistest.SampleFirst("after", "before") {
			t.Run(how+"/"+moment, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					testHookBreaksABatch(t, s, how, moment)
				})
			})
		}
	}
}

func testHookBreaksABatch(t *testing.T, s *redistest.Server, how, moment string) {
	client, at := hookedClient(s, moment)
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
	k.Lock(locktest.ID)
	k.Unlock(locktest.ID)
	slow := func() { // the other requests are batched behind the first ones
		time.Sleep(20 * time.Millisecond)
		hookFailures[how]()
	}
	at.Store(&slow)
	var calls []<-chan any
	for i := range 100 {
		calls = append(calls, goRecover(func() {
			if ok, err := k.TryLockContext(t.Context(), fmt.Sprint(i)); ok || err == nil {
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
	for i := range 100 {
		succeedsBy(t, 0, goCall(t.Context(), locktest.KeyedWriteLocker(k, fmt.Sprint(i)).LockContext))
		k.Unlock(fmt.Sprint(i))
	}
}

// No ID stays locked, whichever of LockAll's requests panics.
func TestHookBreaksLockAll(t *testing.T) {
	for _, moment := range []string{"before", "after"} {
		for n := range int64(6) {
			t.Run(fmt.Sprint(moment, "/request ", n), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					testHookBreaksLockAll(t, s, moment, n)
				})
			})
		}
	}
}

func testHookBreaksLockAll(t *testing.T, s *redistest.Server, moment string, n int64) {
	client, at := hookedClient(s, moment)
	k, other := keyedOf(client), keyedOf(s.Client())
	lockAll := func() {
		if unlock, err := k.LockAll(t.Context(), "1", "2", "3", "4", "5", "6"); err != nil {
			t.Error(err)
		} else {
			unlock()
		}
	}
	lockAll()
	lockAll() // the next batch is merged
	time.Sleep(time.Millisecond)
	other.RLock("3") // LockAll will try it again alone, release the later IDs, and wait
	var requests atomic.Int64
	nth := func() {
		if requests.Add(1) == n+1 {
			panic(locktest.ErrHookPanic)
		}
	}
	at.Store(&nth)
	ended := goRecover(lockAll)
	s.WaitIdle()
	other.RUnlock("3")
	v := locktest.WaitWithin(t, repeatReleaseDelay, ended, "LockAll ends")
	if requests.Load() <= n {
		t.Fatalf("LockAll made only %d requests", requests.Load())
	}
	if v != locktest.ErrHookPanic && (v != nil || n < 2) { // a later request may run in the background
		t.Errorf("LockAll panicked with %v, want the hook's value", v)
	}
	time.Sleep(repeatReleaseDelay)
	locktest.AssertUnused(t, k)
	locktest.AssertOnlyFences(t, s)
	lockAll()
	locktest.AssertOnlyFences(t, s)
}

// The Observer sees the renewal fail, and the retry keeps the lease.
func TestHookBreaksARenewal(t *testing.T) {
	const ttl = 9 * time.Second
	for how, end := range hookFailures {
		forLockers(t, how, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			client, at := hookedClient(s, "before")
			events := new(locktest.Recorder)
			f := newLocker(client, ttl, warlock.WithObserver(events))
			f.Lock()
			events.Take()
			breakOnce(at, end)
			time.Sleep(ttl/3 + ttl/6 + ttl/100) // a renewal of a Keyed may wait for others
			s.WaitIdle()
			events.Want(t, "renewal failed, renewed")
			time.Sleep(ttl)
			locktest.MustUnlock(t, f)
			locktest.AssertOnlyFences(t, s)
		})
	}
}

// A lease expires because a hook panics in every renewal. Unlock reports the loss
// and its cause, but does not panic, because it did not send those requests.
func TestUnlockAfterRenewalsPanicked(t *testing.T) {
	forLockers(t, "", func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client, at := hookedClient(s, "before")
		f, panics := newLocker(client, time.Second), hookFailures["panics"]
		f.Lock()
		at.Store(&panics)
		time.Sleep(time.Second)
		at.Store(nil)
		err := f.UnlockContext(t.Context())
		mustMatch(t, err, warlock.ErrLeaseLost)
		locktest.Contains(t, err.Error(), locktest.ErrHookPanic.Error())
	})
}

func panicInDials(client *redis.Client, d time.Duration) {
	end := time.Now().Add(d)
	client.AddHook(redistest.Hook{Dial: func(next redis.DialHook) redis.DialHook {
		return func(ctx context.Context, network, addr string) (net.Conn, error) {
			if time.Now().Before(end) {
				panic(locktest.ErrHookPanic)
			}
			return next(ctx, network, addr)
		}
	}})
}

func TestHookBreaksADial(t *testing.T) {
	// The go-redis pool turns the panic into an error, which is transient.
	forLockers(t, "pool", func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client(failFast)
		panicInDials(client, time.Second)
		f := newLocker(client, locktest.LongTTL)
		mustMatch(t, tryLockErr(f.TryLockContext)(t.Context()), warlock.ErrUnavailable)
		succeedsBy(t, time.Second+maxPoll, goCall(t.Context(), f.LockContext))
		locktest.MustUnlock(t, f)
		locktest.AssertOnlyFences(t, s)
	})
	// The subscriber dials on a library goroutine. While that fails, the waiter polls.
	forLockers(t, "subscriber", func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client, holder := s.Client(), locktest.NewMutex(s, locktest.LongTTL)
		locktest.LockOnce(t, mutexOf(client)) // connects
		panicInDials(client, time.Hour)
		holder.Lock()
		f := newLocker(client, locktest.LongTTL)
		locked := goCall(t.Context(), f.LockContext)
		time.Sleep(time.Second)
		holder.Unlock()
		succeedsBy(t, maxPoll, locked)
		locktest.MustUnlock(t, f)
		locktest.AssertOnlyFences(t, s)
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

func (f *faulty) Now() time.Time                           { f.use(); return time.Now() }
func (f *faulty) Since(t time.Time) time.Duration          { f.use(); return time.Since(t) }
func (f *faulty) Until(t time.Time) time.Duration          { f.use(); return time.Until(t) }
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
