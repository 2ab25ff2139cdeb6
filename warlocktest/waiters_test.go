package warlocktest_test

import (
	"bytes"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/warlocktest"
)

// checkTimeouts starts n calls of do, and checks that all wait for exactly maxWait. The first
// starts late, as a goroutine may on a busy machine.
func checkTimeouts(t *testing.T, r *warlocktest.Redis, do do, n int) {
	t.Helper()
	done := make(chan error, n)
	for i, late := 1, time.Second; i <= n; i, late = i+1, 0 {
		go func() {
			time.Sleep(late)
			done <- do(t.Context(), noop)
		}()
		r.WaitForWaiters(key, i)
	}
	r.Advance(maxWait - 1)
	if len(done) > 0 {
		t.Fatalf("a call has returned early: %v", <-done)
	}
	r.Advance(1)
	synctest.Wait()
	if len(done) < n {
		t.Errorf("%d of %d calls have returned", len(done), n)
	}
	for range n {
		wantResult(t, done, warlock.ErrNotAcquired)
	}
}

// The first call on a lock waits in Redis, and the others in the local queue.
func TestWaitForWaiters(t *testing.T) {
	eachKind(t, func(t *testing.T, r *warlocktest.Redis, newLock kind) {
		r.Hold(key)
		do := newLock(r.Client(), warlock.WithClock(r.Clock()), warlock.WithMaxWait(maxWait))
		for range 2 { // calls that gave up do not count
			checkTimeouts(t, r, do, 3)
		}
	})
}

// A call for several IDs counts for the one that it waits for, until it gives up.
func TestWaitForWaitersOfSeveralIDs(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		const next = "invoice:43"
		release := r.Hold(key)
		r.Hold(next)
		do := kinds["DoAll"](r.Client(), warlock.WithClock(r.Clock()), warlock.WithMaxWait(maxWait))
		done := make(chan error, 1)
		go func() { done <- do(t.Context(), noop) }()
		r.WaitForWaiters(key, 1)
		release()
		r.WaitForWaiters(next, 1)
		r.Advance(maxWait)
		wantResult(t, done, warlock.ErrNotAcquired)
		r.Hold(key)
		checkTimeouts(t, r, do, 1) // the first call no longer counts
	})
}

// A call that retries without joining the queue counts too, and each attempt is on time.
func TestWaitForWaitersThatRetry(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		r.Hold(key)
		client := slowClient{UniversalClient: r.Client(), before: 5 * time.Millisecond}
		mu := warlock.NewMutex(client, key, ttl,
			warlock.WithClock(r.Clock()), warlock.WithRetry(201, maxWait/200))
		checkTimeouts(t, r, mu.Do, 1)
	})
}

// Waiters for another key or on another server do not count, nor do those that were served.
func TestWaitForWaitersFails(t *testing.T) {
	withStart(t, func(t *testing.T, other *warlocktest.Redis) {
		r, fake := startFake(t)
		waitFor := func(r *warlocktest.Redis, key string) (serve func()) {
			release := r.Hold(key)
			done := start(t, warlock.NewMutex(r.Client(), key, ttl, warlock.WithClock(r.Clock())).Do)
			r.WaitForWaiters(key, 1)
			return func() {
				release()
				r.Advance(ttl)
				wantResult(t, done, nil)
			}
		}
		waitFor(r, key)()
		defer waitFor(r, "another")()
		defer waitFor(other, key)()
		fake.wantFailure(`WaitForWaiters("invoice:42", 1): 0 waiting after 30s`,
			func() { r.WaitForWaiters(key, 1) })
		fake.wantFailure(`WaitForWaiters("another", 2): 1 waiting`,
			func() { r.WaitForWaiters("another", 2) })
	})
}

// When Advance returns, a call that timed out has left the queue and cannot get
// the lock.
func TestAdvanceWaitsForACallThatGivesUp(t *testing.T) {
	withStart(t, func(t *testing.T, r *warlocktest.Redis) {
		release := r.Hold(key)
		done := start(t, kinds["Mutex"](r.Client(), warlock.WithClock(r.Clock()),
			warlock.WithMaxWait(maxWait), warlock.WithObserver(slowToGiveUp{})))
		r.WaitForWaiters(key, 1)
		r.Advance(maxWait)
		release()
		synctest.Wait()
		if len(done) == 0 {
			t.Error("the call has not returned")
		}
		wantResult(t, done, warlock.ErrNotAcquired)
	})
}

type slowToGiveUp struct{}

func (slowToGiveUp) Observe(_ context.Context, e warlock.Event) {
	if e.Kind == warlock.EventNotAcquired {
		time.Sleep(100 * time.Millisecond)
	}
}

// A waiter that was granted the lock does not time out while the notification is in flight.
// One release can grant it to readers that are notified at different times.
func TestAdvanceWaitsForAHandoff(t *testing.T) {
	for name, clients := range map[string][]func(*redis.Options){
		"Mutex":  {delayMessages},
		"reader": {func(*redis.Options) {}, delayMessages},
	} {
		withStart(t, func(t *testing.T, r *warlocktest.Redis) {
			release := r.Hold(key)
			for i, change := range clients {
				done := start(t, kinds[name](ownClient(t, r, change),
					warlock.WithClock(r.Clock()), warlock.WithMaxWait(maxWait)))
				defer wantResult(t, done, nil)
				r.WaitForWaiters(key, i+1)
			}
			r.Advance(maxWait - time.Millisecond)
			release()
			r.Advance(time.Second)
		})
	}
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
