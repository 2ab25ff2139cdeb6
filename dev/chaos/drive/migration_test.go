package drive

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

var modes = map[string]warlock.Option{
	"writer": warlock.WithOwner("w"),
	"reader": warlock.WithShared(),
	"permit": warlock.WithLimit(2),
}

// While a slot migrates, a lease is renewed one key at a time. The Hook reports that as one
// success, or the checkers would find no reason for the lease's new deadline.
func TestHookReportsARenewalKeyByKey(t *testing.T) {
	for name, mode := range modes {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				lock, renewed := acquireHooked(t, s, mode, migrating)
				defer lock.Release(t.Context())
				if err := lock.Extend(t.Context(), 2*time.Hour); err != nil {
					t.Fatal(err)
				}
				got := *renewed
				if len(got) != 1 || got[0].ID != lock.ID() || got[0].TTL != 2*time.Hour {
					t.Errorf("reported %+v, want one renewal of %s for 2h", got, lock.ID())
				}
			})
		})
	}
}

// A renewal that did not extend the lock's own key is not reported as a success.
func TestHookIgnoresHalfARenewal(t *testing.T) {
	for name, mode := range modes {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				lock, renewed := acquireHooked(t, s, mode, migratingWithFailingLockKey)
				defer lock.Release(t.Context())
				if err := lock.Extend(t.Context(), 2*time.Hour); err == nil {
					t.Fatal("Extend succeeded")
				}
				if len(*renewed) != 0 {
					t.Errorf("reported %+v, want no renewal", *renewed)
				}
			})
		})
	}
}

// acquireHooked takes a lock through a Hook and a client whose scripts pass through change. The
// Hook appends successful renewals to renewed.
func acquireHooked(
	t *testing.T, s *redistest.Server, mode warlock.Option, change func(string) string,
) (lock *warlock.Lock, renewed *[]checker.Request) {
	renewed = new([]checker.Request)
	client := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
	client.AddHook(NewHook(0, 0, lockKeys, func() checker.Instant { return 1 },
		func(q *checker.Request) {
			if q.Script == checker.Renew && q.Outcome == checker.Yes {
				*renewed = append(*renewed, *q)
			}
		}))
	redistest.ChangeScripts(client, change)
	lock, err := warlock.Acquire(t.Context(), client, lockKeys[0], time.Hour, mode)
	if err != nil {
		t.Fatal(err)
	}
	return lock, renewed
}

// migrating makes the script that renews a whole lease fail as it does during a migration.
func migrating(source string) string {
	if ScriptOf("eval", source) == scripts["server/renew.lua"] {
		return "return redis.error_reply('TRYAGAIN Multiple keys request during rehashing of slot')"
	}
	return source
}

// migratingWithFailingLockKey is like migrating, but only the set of readers can be extended.
func migratingWithFailingLockKey(source string) string {
	if ScriptOf("eval", source).OneKey {
		return "if ARGV[3] ~= 'r' then return redis.error_reply('ERR failed') end\n" + source
	}
	return migrating(source)
}
