package systemtest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An early unlock leaves the lock taken until its time: nobody gets it earlier, and
// the first waiter gets it then.
func TestMinHold(t *testing.T) {
	t.Parallel() // it mostly waits
	for name := range locktest.Faces {
		for _, ttl := range []time.Duration{2 * time.Second, locktest.Long} {
			t.Run(fmt.Sprint(name, ", ttl ", ttl), func(t *testing.T) {
				t.Parallel()
				minHold(t, redistest.Start(t), locktest.Faces[name], ttl)
			})
		}
	}
}

func minHold(t *testing.T, s *redistest.Server, newFace locktest.NewFace, ttl time.Duration) {
	const least = 3 * time.Second
	f := newFace(s.Client(), ttl, warlock.WithMinHold(least))
	client := s.Client()
	asked := redistest.CountScripts(client)
	waits, tries := warlock.NewMutex(client, locktest.Key, locktest.Long), locktest.NewMutex(s, locktest.Long)
	sent := time.Now()
	locktest.LockFace(t, f)
	acquired := locktest.Stopwatch(t)
	done := locktest.Result(func() error { return waits.LockContext(locktest.Within(t)) })
	redistest.Eventually(t, func() bool { return asked.Load() >= 2 }, "it sleeps, and is told")
	locktest.UnlockFace(t, f)
	if d := acquired(); d > least/2 {
		t.Errorf("the unlock took %v", d)
	}
	if tries.TryLock() {
		t.Fatalf("the lock was taken %v after its acquisition", time.Since(sent))
	}
	if !f.Reads() && f.TryLock() {
		t.Fatal("this process has taken the lock again")
	}
	if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
		t.Fatal(err)
	}
	if d := time.Since(sent); d < least {
		t.Errorf("the lock was free %v after its acquisition, want %v", d, least)
	}
	if d := acquired(); d > least+least/2 {
		t.Errorf("the lock was free %v after its acquisition, want %v", d, least)
	}
	locktest.Unlock(t, waits)
	f.Unused(t)
	locktest.OnlyFence(t, s)
}

// A lock that was unlocked early stays taken though its process is killed.
func TestMinHoldOutlivesTheProcess(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	c := startChild(t, s, unlocksEarly, 10*time.Second)
	locktest.Wait(t, c.lines, "the child has unlocked")
	c.kill()
	if d := s.TTL(locktest.Key); d <= roleMinHold/2 || d > roleMinHold {
		t.Errorf("the lock stays taken for %v, want a little less than %v", d, roleMinHold)
	}
	if locktest.NewMutex(s, locktest.Long).TryLock() {
		t.Error("the lock was taken before its time")
	}
}

const (
	unlocksEarly = "unlock early"
	roleMinHold  = time.Minute
)

func init() {
	roles[unlocksEarly] = func() {
		m := warlock.NewMutex(roleClient(), locktest.Key, roleTTL(), warlock.WithMinHold(roleMinHold))
		if err := m.LockContext(context.Background()); err != nil {
			panic(err)
		}
		m.Unlock()
		fmt.Println("unlocked")
		select {}
	}
}

// With WithMinHold nothing is retained.
func TestMinHoldRetainsNothing(t *testing.T) {
	s := redistest.Start(t)
	client := s.Client()
	m := warlock.NewMutex(client, locktest.Key, locktest.Long,
		warlock.WithMinHold(time.Millisecond), warlock.WithRetention(time.Hour))
	for range 5 {
		locktest.Lock(t, m)
		locktest.Unlock(t, m)
		redistest.Eventually(t, func() bool { return s.Get(locktest.Key) == "" }, "the lock is free")
	}
}

// Of five machines that start a short job one soon after another, one runs it.
func TestMinHoldRunsAJobOncePerPeriod(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	const least = 3 * time.Second
	var machines []*warlock.Mutex
	for range 5 {
		machines = append(machines, locktest.NewMutex(s, 2*time.Second, warlock.WithMinHold(least)))
	}
	for round := range 2 {
		runs, began := 0, time.Now()
		for i := range machines {
			m := machines[(i+round)%len(machines)]
			_, err := m.TryDo(t.Context(), func(context.Context) error { runs++; return nil })
			if err != nil {
				t.Error(err)
			}
		}
		if runs != 1 && time.Since(began) < least {
			t.Fatalf("the job ran %d times", runs)
		}
		redistest.Eventually(t, func() bool { return s.Get(locktest.Key) == "" }, "the period is over")
	}
}
