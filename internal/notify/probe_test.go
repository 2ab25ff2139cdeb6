package notify

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// probes returns a count of the scripts that client sends: here, its probes.
func probes(client *redis.Client) *atomic.Int64 {
	count := new(atomic.Int64)
	client.AddHook(redistest.BeforeScript(func(redis.Cmder) { count.Add(1) }))
	return count
}

// A client waits for two locks and is denied access to one. Its subscriber
// stays active for the other, both during and after that wait.
func TestProbeOfAForbiddenLock(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		client := asUser(s, "~invoice:*", "~warlock:{invoice:*", "allchannels", "+@all")
		b := newSubscriber(client)
		w, id := join(t, b)
		forbidden, err := protocol.New(b.client, "order:1")
		if err != nil {
			t.Fatal(err)
		}
		err = forbidden.Probe(t.Context(), b.name)
		if err == nil || !strings.Contains(err.Error(), "NOPERM") {
			t.Fatalf("a probe of the other lock: %v, want it denied", err)
		}
		otherID, _ := b.NewID("")
		other := listen(b, otherID, forbidden)
		time.Sleep(40 * probeAfter) // each probe tries the locks in random order
		other.Unregister()
		time.Sleep(2 * probeAfter)
		publishGrant(s, id, 3, 4)
		w.expect(t, Signal{Round: 3, Token: 4})
		w.Unregister()
	})
}

// Each wait is over before a subscription's handshake could be.
func TestShortWaitsShareOneSubscription(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
		b := newSubscriber(s.Client())
		for range 40 {
			id, _ := b.NewID("")
			w := listen(b, id, prober(t, b))
			time.Sleep(5 * time.Millisecond)
			w.Unregister()
			time.Sleep(100 * time.Millisecond)
		}
		if n, _ := b.Subscription(); n != 1 || !b.Active() {
			t.Errorf("%d subscriptions, active: %v; want one that is active", n, b.Active())
		}
	})
}
