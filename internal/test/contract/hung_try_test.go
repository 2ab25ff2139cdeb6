package contract_test

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	passDelay   = 100 * time.Millisecond // until the tries in a queue pass a request that hangs
	resendDelay = 500 * time.Millisecond // until that request is given up
)

// queuedTries are the kinds whose tries wait in one queue, and how long each first waits for
// the attempts of other queues.
var queuedTries = map[string]time.Duration{
	"Mutex": tryPatience, "Keyed": tryPatience, "TryRLock": 0,
}

// withQueuedTries runs test with the time after which a try passes a request that hangs.
func withQueuedTries(t *testing.T, test func(t *testing.T, b tryBed, delay time.Duration)) {
	for kind, patience := range queuedTries {
		withTries(t, []string{kind}, func(t *testing.T, b tryBed) {
			test(t, b, patience+passDelay)
		})
	}
}

// addHook adds a hook to b's client.
func (b tryBed) addHook() *locktest.BrokenHook {
	hook := new(locktest.BrokenHook)
	b.client.AddHook(hook.Hook())
	return hook
}

func TestPromiseTriesOfOneQueuePassAHungRequest(t *testing.T) {
	withQueuedTries(t, func(t *testing.T, b tryBed, delay time.Duration) {
		for range 2 {
			b.servers[0].Link.FailNext(1, redistest.Dropped)
			first, later := b.start(t.Context()), b.startMany(5)
			b.expectAll(later, delay+tryTrip, errRefused)
			b.expect(b.start(t.Context()), tryTrip, errRefused)
			b.expect(first, resendDelay-delay-tryTrip, errRefused)
			time.Sleep(2 * time.Second) // for the releases of that request
		}
	})
}

func TestTryGetsAFreeLockBehindABlockedHook(t *testing.T) {
	withQueuedTries(t, func(t *testing.T, b tryBed, delay time.Duration) {
		const blocked = 10 * time.Second
		b.onAll("DEL", locktest.Key)
		breakOnce(&b.addHook().Before, func() { time.Sleep(blocked) })
		first := b.start(t.Context())
		b.expect(b.start(t.Context()), delay+tryTrip, nil)
		b.expect(first, blocked-delay, nil)
	})
}

// The request that is passed gets the lock, and so may refuse the later try. The first try must
// then not be refused as well, or nobody would do the work. With a short deadline, it does not
// send the request itself.
func TestPromisePassedTryStillGetsItsLock(t *testing.T) {
	for _, deadline := range []time.Duration{time.Hour, resendDelay - 1} {
		withQueuedTries(t, func(t *testing.T, b tryBed, _ time.Duration) {
			const late = 2 * passDelay
			b.onAll("DEL", locktest.Key)
			breakOnce(&b.addHook().After, func() { time.Sleep(late) })
			first, second := b.start(deadlineIn(t, deadline)), b.start(t.Context())
			time.Sleep(late)
			if len(second) == 0 {
				t.Error("the second try has not returned")
			}
			mustMatch(t, locktest.WaitWithin(t, 4*tryTrip, first, "the try returns"), nil)
		})
	}
}

// The same, but the reply never comes.
func TestPassedTryIsNotRefusedByItsOwnRequest(t *testing.T) {
	withTries(t, []string{"Mutex", "Keyed"}, func(t *testing.T, b tryBed) {
		b.onAll("DEL", locktest.Key)
		b.servers[0].Link.FailNext(1, redistest.Unanswered)
		first := b.start(t.Context())
		b.expect(b.start(t.Context()), tryPatience+passDelay+tryTrip, errRefused)
		mustMatch(t, locktest.WaitWithin(t, resendDelay, first, "the try returns"), nil)
	})
}

// Its call ends first. The later try's refusal was caused by that very call.
func TestPassedTryThatTimesOutIsNotBusy(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = resendDelay - 1
		m := locktest.NewMutex(s, ttl, silently)
		s.Link.SetDelay(tryTrip / 2)
		locktest.LockOnce(t, m)
		s.Link.FailNext(1, redistest.Unanswered)
		try := tryLockErr(m.TryLockContext)
		first := goCall(t.Context(), try)
		s.WaitIdle()
		mustMatch(t, try(t.Context()), nil)
		mustMatch(t, <-first, warlock.ErrUnavailable)
		time.Sleep(time.Minute) // for the request that hangs
	})
}

// If Redis itself is slow, passing a request does not help. All tries must still get an error.
func TestTriesPassOneRequestInAnOutage(t *testing.T) {
	withQueuedTries(t, func(t *testing.T, b tryBed, delay time.Duration) {
		const slow = 4 * passDelay
		trips := locktest.CountTrips(b.client)
		b.servers[0].Link.SetDelay(slow / 2)
		b.servers[0].Link.SetError("LOADING Redis is loading the dataset in memory")
		b.expectAll(b.startMany(5), delay+slow, warlock.ErrUnavailable)
		if got := trips.Load(); got != 2 {
			t.Errorf("the tries took %d requests, want 2", got)
		}
	})
}

// Passing these requests would only waste their grants.
func TestTriesDoNotPassARequestThatMayBeSlow(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T, *redistest.Server) *warlock.Mutex{
		"the first of a client": func(_ *testing.T, s *redistest.Server) *warlock.Mutex {
			s.Link.SetDelay(passDelay / 2)
			return locktest.NewMutex(s, time.Minute)
		},
		"far away": func(t *testing.T, s *redistest.Server) *warlock.Mutex {
			m := locktest.NewMutex(s, time.Minute)
			s.Link.SetDelay(passDelay / 2)
			locktest.LockOnce(t, m)
			s.Link.SetDelay(passDelay * 3 / 2)
			return m
		},
		"a slow replica": func(t *testing.T, s *redistest.Server) *warlock.Mutex {
			m := locktest.NewMutex(s, time.Minute, warlock.WithReplicas(1))
			s.Link.SetDelay(tryTrip / 2)
			s.Link.SetReplicas(1)
			locktest.LockOnce(t, m)
			s.Link.SetReplicas(0)
			time.AfterFunc(4*passDelay, func() { s.Link.SetReplicas(1) })
			return m
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m := prepare(t, s)
				results := make(chan bool, 2)
				for range cap(results) {
					go func() { results <- m.TryLock() }()
				}
				first, start := <-results, time.Now()
				if second := <-results; first == second || time.Since(start) > 0 {
					t.Fatalf("got %v, and %v after %v; want one reply to grant one try and refuse the other",
						first, second, time.Since(start))
				}
				m.Unlock()
			})
		})
	}
}
