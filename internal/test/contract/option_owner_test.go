package contract_test

import (
	"context"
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

// Special characters in an owner break neither Inspect nor notifications.
func TestOwnerWithSpecialCharacters(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, owner := range []string{
			"a:b", "r", "m", "x/r", "m/r", "% :", "^%d+$", "warlock:readers", "a b c 1 2", "'\"\\",
		} {
			holder := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner(owner))
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithOwner(owner))
			locktest.Lock(t, holder)
			done := locktest.Go(func() error { return m.LockContext(t.Context()) })
			s.WaitIdle()
			got := locktest.Inspect(t, s.Admin, locktest.Key)
			if len(got.Waiting) != 1 || got.Waiting[0].Owner != owner || got.Holders[0].Owner != owner {
				t.Errorf("%q: Inspect says %+v", owner, got)
			}
			locktest.Unlock(t, holder)
			succeedsAtOnce(t, s, done, owner+" has the lock")
			locktest.Unlock(t, m)
			locktest.AssertOnlyFences(t, s)
		}
	})
}

// Any owner is reported as it was given, and gets its turn by notification.
func TestAnyOwner(t *testing.T) {
	for _, owner := range []string{
		"José", "10-42-7-113.payments-api-headless.production-europe.svc.cluster.local:8443",
		"a\nb\x1b[2J", "\xff\x00", "100%of3", "%zz", strings.Repeat("é ", 85),
	} {
		inEachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
			holder := locktest.NewMutex(s, time.Minute)
			holder.Lock()
			var l *warlock.Lock
			acquired := goCall(t.Context(), func(ctx context.Context) (err error) {
				l, err = warlock.Acquire(ctx, s.Client(), locktest.Key, time.Minute,
					append(mode, warlock.WithOwner(owner))...)
				return err
			})
			waitSubscribed(t, s, 1)
			holder.Unlock()
			succeedsBy(t, 0, acquired)
			_, err := warlock.TryAcquire(t.Context(), s.Client(), locktest.Key, time.Minute)
			var busy warlock.BusyError
			if !errors.As(err, &busy) || busy.Owner != owner || strings.Contains(err.Error(), "\n") {
				t.Errorf("for the owner %q, the error is %q and names %q", owner, err, busy.Owner)
			}
			mustMatch(t, l.Release(t.Context()), nil)
		})
	}
}
