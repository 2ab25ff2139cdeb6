package systemtest

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// However busy a process is with a lock, others get their turn.
func TestBusyProcessLetsOthersIn(t *testing.T) {
	s := redistest.Start(t)
	m, _, _ := locktest.Counted(s) // its time does not pass: the bound is in count
	other := locktest.NewMutex(s, locktest.Long)
	var holds atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() {
			for ctx.Err() == nil {
				m.Lock()
				holds.Add(1)
				m.Unlock()
			}
		})
	}
	for range 3 {
		redistest.Eventually(t, func() bool { return holds.Load() > 0 }, "the process is busy")
		done := locktest.Result(func() error { return other.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return s.Do("ZCARD", locktest.Queue) == int64(1) || other.Lease() != nil }, "the other waits")
		before := holds.Load()
		if err := locktest.Wait(t, done, "the other gets its turn"); err != nil {
			t.Fatal(err)
		}
		if n := holds.Load() - before; n > 2*(lock.MaxHandOffs+1) {
			t.Errorf("%d holds passed before the other got its turn, want at most %d", n, 2*(lock.MaxHandOffs+1))
		}
		holds.Store(0)
		locktest.Unlock(t, other)
	}
	cancel()
	group.Wait()
	locktest.OnlyFence(t, s)
}
