package drive

import (
	"fmt"
	"io"
	"strings"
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

// A half is a request of renewkey.lua with a TTL of a second. Its times are in milliseconds.
type half struct {
	id            string // of a reader; empty in a second half
	sent, replied time.Duration
	err           error
	refused       bool
	unreplicated  bool
}

// reportsOf passes halves through a Hook, and describes what it reports.
func reportsOf(t *testing.T, halves []half) (reports []string) {
	var now time.Duration
	h := NewHook(0, 0, lockKeys, func() checker.Instant { return checker.Instant(now) },
		func(q *checker.Request) {
			reports = append(reports, fmt.Sprint(q.Outcome, " at ", q.Replied.Since(0)))
		})
	for _, r := range halves {
		key, value := "warlock:{a}:readers", r.id
		if r.id == "" {
			key, value = "a", "warlock:readers"
		}
		cmd := redis.NewCmd(t.Context(), "evalsha", "hash", 1, key, int64(1000), value, "")
		cmd.SetVal(int64(1))
		if r.refused {
			cmd.SetVal(int64(0))
		}
		script := scripts["renewkey.lua"]
		now = r.sent * time.Millisecond
		c := call{cmd: cmd, script: script, requests: h.requests(script, cmd.Args())}
		now = r.replied * time.Millisecond
		h.end(c, r.err, r.unreplicated)
	}
	return reports
}

// The second half of a reader's renewal decides its outcome.
func TestHookPairsTheHalvesOfARenewal(t *testing.T) {
	first, second := half{id: "r", sent: 1, replied: 2}, half{sent: 5, replied: 6}
	lost := half{sent: 3, replied: 4, err: io.EOF}
	lagging := half{id: "r", sent: 1, replied: 2, unreplicated: true}
	slow, late := half{id: "r", sent: 1, replied: 1100}, half{sent: 1100, replied: 1500}
	for name, c := range map[string]struct {
		halves []half
		want   string
	}{
		"once":     {[]half{first, second, second}, "unknown at 2ms, yes at 6ms"},
		"lost":     {[]half{first, lost, second}, "unknown at 2ms, unknown at 4ms, yes at 6ms"},
		"refused":  {[]half{first, {sent: 3, replied: 4, refused: true}}, "unknown at 2ms"},
		"too soon": {[]half{first, {sent: 0, replied: 4}}, "unknown at 2ms"},
		"expired":  {[]half{first, late}, "unknown at 2ms"},
		"slow":     {[]half{slow, late}, "unknown at 1.1s, yes at 1.5s"},
		"lagging":  {[]half{lagging, second}, "unknown at 2ms, yes at 6ms"},
	} {
		if got := strings.Join(reportsOf(t, c.halves), ", "); got != c.want {
			t.Errorf("%s: reported %q, want %q", name, got, c.want)
		}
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
