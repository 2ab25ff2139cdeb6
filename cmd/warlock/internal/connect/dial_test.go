package connect

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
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

// Only a net.OpError tells the library that its request was not sent.
func TestDialErrorOfAMasterIsNotHidden(t *testing.T) {
	t.Parallel()
	master := redistest.Start(t)
	timeout := &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	var dead atomic.Bool
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr == master.Addr && dead.Load() {
			return nil, timeout
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	url := "redis://" + master.StartSentinel("m").Addr + "?master=m"
	client := newClient(t, Source{URL: url, Dial: dial}, nil)
	if err := client.Ping(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	dead.Store(true)
	master.Kill()
	if err := client.Ping(t.Context()).Err(); !errors.Is(err, timeout) {
		t.Errorf("Ping: %v, want the error of the dial", err)
	}
}

// A slowCloser takes that long to close.
type slowCloser time.Duration

func (d slowCloser) Close() error {
	time.Sleep(time.Duration(d))
	return nil
}

func TestCloseWaitsBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, d := range []time.Duration{time.Millisecond, time.Minute} {
			began := time.Now()
			Close(slowCloser(d))
			if got, want := time.Since(began), min(d, 10*time.Millisecond); got != want {
				t.Errorf("Close took %v, want %v", got, want)
			}
			time.Sleep(d)
		}
	})
}
