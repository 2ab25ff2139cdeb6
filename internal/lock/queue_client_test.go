package lock

import (
	"runtime"
	"sync/atomic"
	"testing"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// newRedis returns a client that is never dialed.
func newRedis() *redis.Client { return redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"}) }

func TestOneClientForEachRedis(t *testing.T) {
	r, other := newRedis(), newRedis()
	defer r.Close()
	defer other.Close()
	c := clientOf(r)
	if clientOf(r) != c || clientOf(other) == c {
		t.Error("two pointers share a client, or one has two")
	}
	value := clientOf(redistest.Wrapper{UniversalClient: r})
	if value == c || clientOf(redistest.Wrapper{UniversalClient: r}) != value ||
		clientOf(redistest.Wrapper{UniversalClient: other}) == value {
		t.Error("two wrappers share a client, or one has two")
	}
	if value.permissions != c.permissions {
		t.Error("a wrapper has permissions of its own")
	}
	// A value with a slice cannot be compared.
	uncomparable := struct {
		redis.UniversalClient
		_ []int
	}{UniversalClient: r}
	if first := clientOf(uncomparable); first == c || clientOf(uncomparable) == first {
		t.Error("a wrapper that cannot be compared shares a client")
	}
}

// A client lives as long as any of its parts is in use. Otherwise the next call would get a
// second subscriber, or a throttle that knows nothing of the first.
func TestEachPartKeepsItsClient(t *testing.T) {
	r := newRedis()
	defer r.Close()
	for name, partOf := range map[string]func(*client) any{
		"direct":       func(c *client) any { return c.direct },
		"a pipeline":   func(c *client) any { return c.direct.NewPipeline() },
		"subscriber":   func(c *client) any { return c.subscriber() },
		"releases":     func(c *client) any { return &c.releases },
		"a byKeyGroup": func(c *client) any { return c.byKeyGroup(RealClock, Hooks{}) },
		"a quorum":     func(*client) any { return quorumOf([]driver.Redis{r, r, r}, &Settings{}) },
	} {
		c := clientOf(r)
		before, part := weak.Make(c), partOf(c)
		runtime.KeepAlive(c)
		runtime.GC()
		if before.Value() != clientOf(r) {
			t.Errorf("the client was replaced while %s was in use", name)
		}
		runtime.KeepAlive(part)
	}
}

// A go-redis client is garbage collected although one of its hooks refers to all that its
// locks share.
func TestClientWithAReferenceCycleIsCollected(t *testing.T) {
	var collected atomic.Bool
	func() {
		r := newRedis()
		defer r.Close()
		c := clientOf(r)
		parts := []any{
			c.subscriber(), c.byKeyGroup(RealClock, Hooks{}),
			quorumOf([]driver.Redis{r, r, r}, &Settings{}),
		}
		r.AddHook(redistest.BeforeScript(func(redis.Cmder) { runtime.KeepAlive(parts) }))
		runtime.AddCleanup(r, func(c *atomic.Bool) { c.Store(true) }, &collected)
	}()
	redistest.Eventually(t, func() bool {
		runtime.GC()
		return collected.Load()
	}, "the client is collected")
}
