package contract_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Observers are told of a free lock, and of an unlock.
func TestObserver(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n, second := new(locktest.Notebook), new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithName("invoices"),
			warlock.WithObserver(n), warlock.WithObserver(second))
		ctx := context.WithValue(locktest.Within(t), locktest.NotebookKey{}, "the caller's")
		if err := f.LockContext(ctx); err != nil {
			t.Fatal(err)
		}
		fence := f.Lease().Fence()
		if err := f.UnlockContext(ctx); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(n.Values, []any{"the caller's", "the caller's"}) {
			t.Errorf("the contexts have %v", n.Values)
		}
		mode := warlock.ModeWrite
		if f.Reads() {
			mode = warlock.ModeRead
		}
		for _, e := range n.Want(t, "acquired by free, released") {
			if e.Name != "invoices" || e.Key != locktest.Key || e.Mode != mode || e.Fence != fence || e.Err != nil {
				t.Errorf("an event is %+v", e)
			}
		}
		second.Want(t, "acquired by free, released")
	})
}

// The name of a group is the prefix of a Keyed, unless WithName gives another.
func TestNameOfAGroup(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		n := new(locktest.Notebook)
		o := warlock.WithObserver(n)
		k, named := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Long, o),
			warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.Long, o, warlock.WithName("invoices"))
		k.TryLock("1")
		named.TryLock("2")
		locktest.NewMutex(s, locktest.Long, o).TryLock()
		for i, want := range []string{locktest.Prefix, "invoices", ""} {
			if got := n.Copied()[i].Name; got != want {
				t.Errorf("name %d is %q, want %q", i, got, want)
			}
		}
	})
}

// Observers are told of a lock that is taken, of who had it, and of waits.
func TestObserverOfATakenLock(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n := new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithObserver(n))
		holder := locktest.NewMutex(s, locktest.Long, warlock.WithOwner("api-7"))
		fence := locktest.Lock(t, holder).Fence()
		if f.TryLock() {
			t.Fatal("the lock is taken")
		}
		if e := n.Want(t, "not acquired"); e[0].Err != nil || e[0].Owner != "api-7" {
			t.Errorf("the event is %+v", e[0])
		}
		done := locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
		queued(t, s)
		redistest.Eventually(t, func() bool { return len(n.Copied()) > 0 }, "it waits")
		<-time.After(time.Microsecond) // it waits for some time
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "it has the lock"); err != nil {
			t.Fatal(err)
		}
		last := n.Want(t, "waiting, acquired by queued")[1]
		if last.Owner != "api-7" || last.Wait <= 0 || last.Fence <= fence {
			t.Errorf("the event is %+v", last)
		}
		<-time.After(time.Microsecond) // it holds the lock for some time
		locktest.UnlockFace(t, f)
		if e := n.Want(t, "released"); e[0].Held <= 0 {
			t.Errorf("the event is %+v", e[0])
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if err := f.LockContext(ended); err == nil {
			t.Fatal("it locks")
		}
		if e := n.Want(t, "not acquired"); !errors.Is(e[0].Err, context.Canceled) {
			t.Errorf("the event is %+v", e[0])
		}
	})
}

// Inside a process, writers hand the lock over, and readers share it.
func TestObserverInsideAProcess(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n := new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithObserver(n), locktest.Timeless())
		locktest.LockFace(t, f)
		if f.Reads() {
			locktest.LockFace(t, f)
			locktest.UnlockFace(t, f)
			locktest.UnlockFace(t, f)
			n.Want(t, "acquired by free, acquired by shared, released, released")
			return
		}
		done := locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return len(n.Copied()) == 2 }, "another goroutine waits")
		locktest.UnlockFace(t, f)
		if err := locktest.Wait(t, done, "it has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.UnlockFace(t, f)
		got := locktest.KindsOf(n.Take())
		// By which path depends on how long the first has had the lock. Two goroutines tell
		// of the release and of the next acquisition.
		handed := "acquired by free, waiting, released, acquired by local, released"
		asked := "acquired by free, waiting, released, acquired by free, released"
		orders := []string{
			handed, strings.Replace(handed, "released, acquired by local", "acquired by local, released", 1),
			asked, strings.Replace(asked, "released, acquired by free", "acquired by free, released", 1),
		}
		if !slices.Contains(orders, got) {
			t.Errorf("the events are %q", got)
		}
	})
}

// A lock that stays with its process says so, and when it is used again, recalled
// and given back.
func TestObserverOfARetainedLock(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n := new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithRetention(time.Hour), warlock.WithObserver(n))
		redistest.Eventually(t, func() bool {
			f.Lock()
			f.Unlock()
			return strings.Contains(locktest.KindsOf(n.Copied()), "by retained")
		}, "it is retained")
		n.Take()
		f.Lock()
		f.Unlock()
		n.Want(t, "returned, acquired by retained, retained, released")
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
		redistest.Eventually(t, func() bool { return len(n.Copied()) >= 2 }, "it was recalled")
		n.Want(t, "recalled, returned")
	})
}

// A call that a hook of the client ends, by a panic or with its goroutine, has an
// error. A try that finds the lock taken has none.
func TestObserverOfACallThatAHookEnds(t *testing.T) {
	for name, breaks := range map[string]func(){
		"panics": func() { panic(locktest.ErrOfHook) }, "exits": runtime.Goexit,
	} {
		t.Run(name, func(t *testing.T) {
			eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
				n, hook, client := new(locktest.Notebook), new(locktest.BrokenHook), s.Client()
				client.AddHook(hook.Hook())
				f := newFace(client, locktest.Long, warlock.WithObserver(n))
				hook.Before.Store(&breaks)
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					defer func() { _ = recover() }()
					f.TryLock()
				}()
				locktest.Wait(t, ended, "the call ends")
				hook.Mend()
				for _, e := range n.Want(t, "not acquired") {
					exited, panicked := errors.Is(e.Err, send.ErrExited), send.IsPanic(e.Err)
					if exited != (name == "exits") || panicked != (name == "panics") || e.Mode == 0 {
						t.Errorf("the event is %+v", e)
					}
				}
				f.Unused(t)
			})
		})
	}
}

// An Observer that panics does no harm to the lock, or to other Observers.
func TestObserverPanics(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n := new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithObserver(panics{}), warlock.WithObserver(n))
		locktest.LockFace(t, f)
		locktest.UnlockFace(t, f)
		n.Want(t, "acquired by free, released")
		f.Unused(t)
		locktest.OnlyFence(t, s)
	})
}

type panics struct{}

func (panics) Observe(context.Context, warlock.Event) { panic("out of paper") }

// However calls end, each acquisition is followed by one release, and each wait by
// one end.
func TestObserverCountsBalance(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n := new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithObserver(n))
		var all sync.WaitGroup
		for i := range 8 {
			all.Go(func() {
				for j := range 60 {
					patience := time.Duration(i*j%7) * 100 * time.Microsecond
					ctx, cancel := context.WithTimeout(t.Context(), patience)
					if f.LockContext(ctx) == nil {
						f.Unlock()
					}
					cancel()
				}
			})
		}
		all.Wait()
		f.Lock() // so that what goes on in the background has ended
		f.Unlock()
		held, waiting := 0, 0
		for _, e := range n.Take() {
			switch {
			case e.Kind == warlock.EventWaiting:
				waiting++
			case e.Waited:
				waiting--
			}
			switch e.Kind {
			case warlock.EventAcquired:
				held++
			case warlock.EventReleased:
				held--
			}
		}
		if held != 0 || waiting != 0 {
			t.Errorf("the events say that %d hold and %d wait", held, waiting)
		}
	})
}

// Readers may lose their leases one after another, before the first of them unlocks.
// Each is told of as released.
func TestObserverOfReadersThatLoseTheirLeases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		n := new(locktest.Notebook)
		rw := warlock.NewRWMutex(s.Client(), locktest.Key, locktest.Long, warlock.WithObserver(n))
		const readers = 4
		for range readers {
			rw.RLock()
			s.Do("DEL", locktest.Key, locktest.Readers)
			time.Sleep(time.Second) // the next reader asks Redis
		}
		for range readers {
			_ = rw.RUnlockContext(t.Context())
		}
		acquired, released := 0, 0
		for _, e := range n.Take() {
			switch e.Kind {
			case warlock.EventAcquired:
				acquired++
			case warlock.EventReleased:
				released++
			}
		}
		if acquired != readers || released != readers {
			t.Errorf("%d acquired and %d released, want %d each", acquired, released, readers)
		}
	})
}

// Each kind and each path has a name.
func TestEventNames(t *testing.T) {
	seen := make(map[string]bool)
	for k := warlock.EventWaiting; k <= warlock.EventRecalled; k++ {
		seen[k.String()] = true
	}
	for p := warlock.PathFree; p <= warlock.PathRetained; p++ {
		seen[p.String()] = true
	}
	if len(seen) != 14 || // "retained" is a kind and a path
		seen["unknown"] || seen["none"] {
		t.Errorf("the names are %v", seen)
	}
	if text := fmt.Sprint(warlock.EventKind(99), warlock.Path(-1)); text != "unknown unknown" {
		t.Errorf("other values are %q", text)
	}
}

// Without an Observer, nothing is made for one.
func TestNoObserverCostsNothing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.RetainedMutex(t, s)
		lock, unlock := m.Lock, m.Unlock
		if n := testing.AllocsPerRun(100, func() { lock(); unlock() }); n != 0 {
			t.Errorf("a lock that stays with its process makes %v allocations, want none", n)
		}
	})
}

// An event says whether the call has caused an EventWaiting before it.
func TestObserverOfACallThatWaited(t *testing.T) {
	eachFace(t, func(t *testing.T, s *redistest.Server, newFace locktest.NewFace) {
		n := new(locktest.Notebook)
		f := newFace(s.Client(), locktest.Long, warlock.WithObserver(n))
		locktest.LockFace(t, f)
		locktest.UnlockFace(t, f)
		holder := locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, holder)
		if f.TryLock() {
			t.Fatal("the lock is taken")
		}
		ctx, cancel := context.WithCancel(t.Context())
		for _, end := range []func(){cancel, func() { locktest.Unlock(t, holder) }} {
			done := locktest.Result(func() error { return f.LockContext(ctx) })
			redistest.Eventually(t, func() bool {
				events := n.Copied()
				return events[len(events)-1].Kind == warlock.EventWaiting
			}, "it waits")
			end()
			_ = locktest.Wait(t, done, "the wait has ended") // the events tell how
			ctx = locktest.Within(t)
		}
		locktest.UnlockFace(t, f)
		want := "acquired by free, released, not acquired, waiting, not acquired, " +
			"waiting, acquired by queued, released"
		waited := []bool{false, false, false, false, true, false, true, false}
		for i, e := range n.Want(t, want) {
			if e.Waited != waited[i] {
				t.Errorf("event %d, %v, has %t", i, e.Kind, e.Waited)
			}
		}
	})
}
