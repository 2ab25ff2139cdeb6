package contract_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// restored returns a Mutex of a process that was restored from a snapshot. All such
// processes have the same subscriber name. The test must not be parallel.
func restored(s *redistest.Server) *warlock.Mutex {
	uuid.SetRand(strings.NewReader("the same 16 bytes"))
	defer uuid.SetRand(nil)
	return locktest.NewMutex(s, locktest.LongTTL)
}

// Promise: mutual exclusion. The first request of one process is not a retry of another's.
func TestPromiseRestoredProcessesExcludeEachOther(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		first, second := restored(s), restored(s)
		locktest.Lock(t, first)
		if second.TryLock() {
			t.Error("the lock has two holders")
		}
	})
}

// Restored processes receive each other's grants, and must not release them.
func TestPromiseRestoredProcessesKeepTheirGrants(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		var waits []<-chan error
		twins := []*warlock.Mutex{restored(s), restored(s)}
		for _, m := range twins {
			waits = append(waits, goCall(t.Context(), m.LockContext))
			time.Sleep(time.Second)
		}
		if channels := locktest.Channels(t, s); len(channels) != 1 {
			t.Fatalf("the processes have the channels %q, want one for both", channels)
		}
		for i, next := range twins {
			locktest.Unlock(t, holder)
			succeedsAtOnce(t, s, waits[i], "the next waiter has the lock")
			if got, want := s.Get(locktest.Key), next.Lease().ID(); got != want {
				t.Fatalf("%q has the lock, want %q", got, want)
			}
			holder = next
		}
	})
}
