package connect

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// withDefaults is like newClient, but adds no timeouts to the URL.
func withDefaults(t *testing.T, s Source) redis.UniversalClient {
	t.Helper()
	s.Getenv = environment{}.get
	client, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// Each kind of client dials once, for 5 s, unless the URL says otherwise.
func TestDialOptions(t *testing.T) {
	type dialing struct {
		timeout  time.Duration
		attempts int
	}
	for _, scheme := range []string{"redis://", "rediss://"} {
		for _, kind := range []string{"?", "?cluster=true&", "?master=m&"} {
			for query, want := range map[string]dialing{
				"":                 {5 * time.Second, 1},
				"dial_timeout=1s":  {time.Second, 1},
				"dial_timeout=1m":  {time.Minute, 1},
				"dialer_retries=3": {5 * time.Second, 3},
			} {
				url := scheme + "127.0.0.1" + kind + query // never dialed
				var got dialing
				switch c := withDefaults(t, Source{URL: url}).(type) {
				case *redis.Client:
					got = dialing{c.Options().DialTimeout, c.Options().DialerRetries}
				case *redis.ClusterClient:
					got = dialing{c.Options().DialTimeout, c.Options().DialerRetries}
				}
				if got != want {
					t.Errorf("%s: %v, want %v", url, got, want)
				}
			}
		}
	}
}

// With a custom dialer, as for TLS, a Sentinel that has stopped responding gets one dial.
// One that has never been reached gets go-redis's retries.
func TestDialsToASilentSentinel(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		source := Source{URL: "redis://" + s.Addr + "?master=m", Dial: link.Dialer(s.Dial)}
		old := withDefaults(t, source).(*redis.Client)
		fresh := withDefaults(t, source).(*redis.Client)
		lookUp := func(c *redis.Client) time.Duration {
			began := time.Now()
			_, _ = c.Options().Dialer(t.Context(), "tcp", "") // fails: s knows no master
			return time.Since(began)
		}
		lookUp(old)
		link.LosePackets(time.Hour)
		if got := lookUp(old); got != defaultDialTimeout {
			t.Errorf("gave up on a known Sentinel after %v, want one dial", got)
		}
		if got := lookUp(fresh); got < 4*defaultDialTimeout { // plus go-redis's backoff
			t.Errorf("gave up on a new Sentinel after %v, want four dials", got)
		}
	})
}
