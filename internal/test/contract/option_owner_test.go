package contract_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The default owner is the host name and process ID, and GET shows it.
func TestDefaultOwner(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, m)
		host, err := os.Hostname()
		if err != nil {
			t.Fatal(err)
		}
		want := fmt.Sprintf("/%s/%d", host, os.Getpid())
		if id := s.Get(locktest.Key); !strings.HasSuffix(id, want) {
			t.Errorf("GET shows %q, want it to end with %q", id, want)
		}
		locktest.Unlock(t, m)
		nameless := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner(""))
		locktest.Lock(t, nameless)
		if id := s.Get(locktest.Key); strings.Contains(id, "/") {
			t.Errorf("without an owner GET shows %q", id)
		}
		locktest.Unlock(t, nameless)
	})
}

// Any owner is reported as it was given, and gets its turn by notification.
func TestAnyOwner(t *testing.T) {
	lockers := redistest.Sample(lockersAndPermit(), "Semaphore")
	eachLockerIn(t, lockers, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client, other := s.Client(), locktest.NewMutex(s, time.Minute)
		for _, owner := range []string{
			"a:b", "r", "m", "x/r", "m/r", "% :", "^%d+$", "warlock:readers", "a b c 1 2", "'\"\\",
			"a\nb\x1b[2J", "\xff\x00", "100%of3", "%zz", strings.Repeat("é ", 85),
		} {
			f := newLocker(client, time.Minute, warlock.WithOwner(owner))
			other.Lock()
			waiter := locktest.Begin(t, f.LockContext)
			got := locktest.Inspect(t, s.Admin, locktest.Key)
			if len(got.Waiting) != 1 || got.Waiting[0].Owner != owner {
				t.Errorf("%q: Inspect says %+v", owner, got)
			}
			other.Unlock()
			waiter.Succeeds()
			got = locktest.Inspect(t, s.Admin, locktest.Key)
			if len(got.Holders) != 1 || got.Holders[0].Owner != owner {
				t.Errorf("%q: Inspect says %+v", owner, got)
			}
			_, err := warlock.TryAcquire(t.Context(), client, locktest.Key, time.Minute)
			var busy warlock.BusyError
			if !errors.As(err, &busy) || busy.Owner != owner || strings.Contains(err.Error(), "\n") {
				t.Errorf("for the owner %q, the error is %q and names %q", owner, err, busy.Owner)
			}
			locktest.MustUnlock(t, f)
		}
		locktest.AssertOnlyFences(t, s)
	})
}
