package warlocktest_test

import (
	"bytes"
	"context"
	"net"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// ownClient returns a client of r whose options are modified by change.
func ownClient(t *testing.T, r *warlocktest.Redis, change func(*redis.Options)) *redis.Client {
	like := r.Client().Options()
	o := &redis.Options{
		Addr: like.Addr, Dialer: like.Dialer, PoolSize: like.PoolSize,
		MaintNotificationsConfig: like.MaintNotificationsConfig,
	}
	change(o)
	client := redis.NewClient(o)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// holdDuring checks that mu stays held while r advances by a minute.
func holdDuring(t *testing.T, r *warlocktest.Redis, mu *warlock.Mutex) {
	t.Helper()
	err := mu.Do(t.Context(), func(context.Context) error {
		r.Advance(time.Minute)
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// The clock alone is enough to recognize a lock.
func TestClientWithAnotherAddress(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		client := ownClient(t, r, func(o *redis.Options) { o.Addr = "127.0.0.1:1" })
		holdDuring(t, r, warlock.NewMutex(client, key, ttl, warlock.WithClock(r.Clock())))
	})
}

func TestQuorumsInDifferentOrders(t *testing.T) {
	withStart(t, func(t *testing.T, a *warlocktest.Redis) {
		b, c := warlocktest.Start(t), warlocktest.Start(t)
		newQuorum := func(key string, clients ...redis.UniversalClient) *warlock.Mutex {
			return warlock.NewQuorumMutex(clients, key, ttl,
				warlock.WithClock(a.Clock()), warlock.QuorumPersistent())
		}
		other := newQuorum("other", c.Client(), b.Client(), a.Client())
		other.Lock()
		holdDuring(t, a, newQuorum(key, a.Client(), b.Client(), c.Client()))
		if err := other.UnlockContext(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A slowMessages is a connection on which pub/sub messages arrive late.
type slowMessages struct{ net.Conn }

func (c slowMessages) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if bytes.Contains(p[:n], []byte("\r\nmessage\r\n")) {
		time.Sleep(100 * time.Millisecond)
	}
	return n, err
}

func delayMessages(o *redis.Options) {
	dial := o.Dialer
	o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		return slowMessages{conn}, err
	}
}

// A waiter that was granted the lock does not time out while the notification is in flight.
func TestAdvanceWaitsForAHandoff(t *testing.T) {
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			withStart(t, func(t *testing.T, r *warlocktest.Redis) {
				client := ownClient(t, r, delayMessages)
				release := r.Hold(key)
				do := kind(client, warlock.WithClock(r.Clock()), warlock.WithMaxWait(maxWait))
				done := runAsync(func() error { return do(t.Context(), noop) })
				r.WaitForWaiters(key, 1)
				r.Advance(maxWait - time.Millisecond)
				release()
				r.Advance(time.Second)
				if err := wait(t, done, "the call returns"); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// One release grants the lock to readers that are notified at different times.
func TestAdvanceWaitsForEveryHandoff(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		release := r.Hold(key)
		var results []<-chan error
		for _, client := range []*redis.Client{r.Client(), ownClient(t, r, delayMessages)} {
			do := kinds["reader"](client,
				warlock.WithClock(r.Clock()), warlock.WithMaxWait(maxWait))
			results = append(results, runAsync(func() error { return do(t.Context(), noop) }))
			r.WaitForWaiters(key, len(results))
		}
		r.Advance(maxWait - time.Millisecond)
		release()
		r.Advance(time.Second)
		for i, done := range results {
			if err := wait(t, done, "the call returns"); err != nil {
				t.Errorf("reader %d: %v", i, err)
			}
		}
	})
}
