package contract_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Calls on one lock share a request, and a busy client sends that only if its reply would be in
// time. These tests have calls with different deadlines.

const (
	busyTTL   = 5 * time.Second
	slowTrip  = 400 * time.Millisecond
	shortTime = slowTrip / 8 // too short for a reply
)

// onABusyClient runs test with a mutex whose client keeps a distant server busy with other keys.
func onABusyClient(t *testing.T, test func(*testing.T, *redistest.Server, *warlock.Mutex)) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(manyConnections)
		m := warlock.NewMutex(client, locktest.Key, busyTTL)
		locktest.LockOnce(t, m)
		s.Link.SetDelay(slowTrip / 2)
		lock := lockWith("Keyed", client)
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() {
			callEvery(slowTrip/10, 24*slowTrip, func(id string) {
				mustMatch(t, lock(t.Context(), id, noWork), nil)
			})
		})
		time.Sleep(8 * slowTrip)
		test(t, s, m)
	})
}

// beginUnlock locks m and starts its release. Until that ends, after slowTrip, new calls gather.
func beginUnlock(t *testing.T, m *warlock.Mutex) {
	locktest.Lock(t, m)
	begin(t.Context(), m.UnlockContext)
}

// begin starts call, and lets it queue.
func begin(ctx context.Context, call contextCall) <-chan error {
	defer time.Sleep(time.Microsecond)
	return goCall(ctx, call)
}

func TestTryIsServedBesideAShortCall(t *testing.T) {
	type calls = func(t *testing.T, m *warlock.Mutex) (try <-chan error)
	for name, start := range map[string]calls{
		"a try has begun the request": func(t *testing.T, m *warlock.Mutex) <-chan error {
			begin(deadlineIn(t, shortTime), tryLockErr(m.TryLockContext))
			return begin(t.Context(), tryLockErr(m.TryLockContext))
		},
		"a try is behind it": func(t *testing.T, m *warlock.Mutex) <-chan error {
			beginUnlock(t, m)
			try := begin(t.Context(), tryLockErr(m.TryLockContext))
			begin(deadlineIn(t, slowTrip+shortTime), tryLockErr(m.TryLockContext))
			return try
		},
		"a waiter is ahead of it": func(t *testing.T, m *warlock.Mutex) <-chan error {
			beginUnlock(t, m)
			begin(deadlineIn(t, slowTrip+shortTime), m.LockContext)
			return begin(t.Context(), tryLockErr(m.TryLockContext))
		},
	} {
		t.Run(name, func(t *testing.T) {
			onABusyClient(t, func(t *testing.T, _ *redistest.Server, m *warlock.Mutex) {
				mustMatch(t, <-start(t, m), nil)
				mustMatch(t, m.UnlockContext(t.Context()), nil)
			})
		})
	}
}

// No request may take longer than half of the TTL. That is no limit for a try that joins it late.
func TestLateTryOutlastsARequest(t *testing.T) {
	onABusyClient(t, func(t *testing.T, s *redistest.Server, m *warlock.Mutex) {
		s.Link.SetDelay(5 * time.Millisecond) // so that the backlog is gone soon after the pause
		time.Sleep(2 * slowTrip)
		s.Link.Freeze()
		time.AfterFunc(busyTTL/2+3*slowTrip, s.Link.Thaw)
		time.Sleep(2 * slowTrip)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		begin(ctx, m.LockContext)
		time.Sleep(busyTTL/2 - shortTime)
		try := begin(t.Context(), tryLockErr(m.TryLockContext))
		cancel()
		mustMatch(t, <-try, nil)
		mustMatch(t, m.UnlockContext(t.Context()), nil)
	})
}

// The only call that had time for a reply has left before the request.
func TestShortCallsAloneSendNoRequest(t *testing.T) {
	onABusyClient(t, func(t *testing.T, s *redistest.Server, m *warlock.Mutex) {
		beginUnlock(t, m)
		short := begin(deadlineIn(t, slowTrip+shortTime), tryLockErr(m.TryLockContext))
		begin(canceledIn(t, slowTrip/2), tryLockErr(m.TryLockContext))
		mustMatch(t, <-short, warlock.ErrUnavailable)
		for range 20 {
			if id := s.Get(locktest.Key); id != "" {
				t.Fatalf("%s has the lock", id)
			}
			time.Sleep(shortTime)
		}
	})
}
