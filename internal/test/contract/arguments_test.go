package contract_test

import (
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Any string with a usable hash tag is a valid key, and different keys are different locks.
func TestKeysOfAllKinds(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		var held []*warlock.Mutex
		for _, key := range []string{
			"a", "{a}", "x{a}y", "{a}{b}", "a{b", "{{a}}", "a{", "}{a}",
			"a\x00b", "a b\n", "größe 锁", "\xff\xfe",
			strings.Repeat("k", 64<<10), strings.Repeat("k", 32<<10) + "{tag}",
		} {
			m := warlock.NewMutex(client, key, locktest.LongTTL)
			if ok, err := m.TryLockContext(t.Context()); !ok {
				t.Fatalf("TryLockContext(%.20q) = false, %v", key, err)
			}
			if got := s.Get(key); got != m.Lease().ID() {
				t.Errorf("key %.20q holds %q, want the lease ID", key, got)
			}
			held = append(held, m)
		}
		for _, m := range held {
			locktest.Unlock(t, m)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

func TestConstructorsPanicOnBadArguments(t *testing.T) {
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:0"}) // never connects
	defer client.Close()
	const key, ttl = "lock:invoice:42", time.Minute
	for _, c := range []struct {
		client redis.UniversalClient
		key    string
		ttl    time.Duration
		want   []string
	}{
		{nil, key, ttl, []string{"client", "nil", key}},
		{(*redis.Client)(nil), key, ttl, []string{"client", "nil", key}},
		{client, "", ttl, []string{"is empty"}},
		{client, "a{}b", ttl, []string{"a{}b", "hash tag"}},
		{client, "{}{a", ttl, []string{"{}{a", "hash tag"}},
		{client, "a}b", ttl, []string{"a}b", "hash tag"}},
		{client, key, 0, []string{key, "10ms"}},
		{client, key, -time.Second, []string{key, "-1s", "10ms"}},
		{client, key, 9999 * time.Microsecond, []string{key, "9.999ms", "10ms"}},
	} {
		for _, construct := range []func(){
			func() { warlock.NewMutex(c.client, c.key, c.ttl) },
			func() { warlock.NewRWMutex(c.client, c.key, c.ttl) },
			func() { warlock.NewKeyed(c.client, c.key, c.ttl) },
			func() { warlock.NewSemaphore(c.client, c.key, 1, c.ttl) },
		} {
			locktest.Contains(t, locktest.PanicText(construct), append(c.want, "warlock: ")...)
		}
	}
	for key, want := range map[string]string{
		"warlock:{a}:fence":   "another lock's fence",
		"{a}:warlock:fence":   "another lock's fence",
		"warlock:{a}:readers": "another lock's readers",
	} {
		got := locktest.PanicText(func() { warlock.NewMutex(client, key, ttl) })
		locktest.Contains(t, got, "warlock: ", key, want)
	}
	got := locktest.PanicText(func() { warlock.NewMutex(client, key, ttl, nil) })
	locktest.Contains(t, got, "warlock: ", "nil Option")
}
