package contract_test

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	resendDelay = 500 * time.Millisecond // until a request that hangs is sent again
	stuckDelay  = time.Second            // until a queue goes on without a try in a blocked hook
	hookDelay   = 10 * time.Second       // for which these tests block a hook
)

var queuedTries = []string{"Mutex", "Keyed"} // the calls share one queue

// addHook adds a hook to b's client.
func (b tryBed) addHook() *locktest.BrokenHook {
	hook := new(locktest.BrokenHook)
	b.client.AddHook(hook.Hook())
	return hook
}

// A Mutex has one request in flight, which it repeats.
func TestTriesOfOneMutexOutliveAHungRequest(t *testing.T) {
	withTries(t, queuedTries, func(t *testing.T, b tryBed) {
		b.servers[0].Link.FailNext(1, redistest.Dropped)
		first, later := b.start(t.Context()), b.startMany(5)
		b.expect(first, resendDelay+tryTrip, errRefused)
		b.expectAll(later, tryTrip, errRefused)
	})
}

// The tries behind it must not cost a request its grant, just because the reply is late.
func TestTryKeepsALateGrant(t *testing.T) {
	withTries(t, queuedTries, func(t *testing.T, b tryBed) {
		const late = resendDelay - 2*tryTrip
		b.onAll("DEL", locktest.Key)
		breakOnce(&b.addHook().After, func() { time.Sleep(late) })
		first, second := b.start(t.Context()), b.start(t.Context())
		b.expect(first, tryTrip+late, nil)
		b.expect(second, 0, errRefused)
	})
}

func TestPromiseBlockedHookDoesNotHoldUpLaterTries(t *testing.T) {
	withTries(t, queuedTries, func(t *testing.T, b tryBed) {
		b.onAll("DEL", locktest.Key)
		breakOnce(&b.addHook().Before, func() { time.Sleep(hookDelay) })
		first := b.start(t.Context())
		b.expect(b.start(t.Context()), tryPatience+stuckDelay+tryTrip, nil)
		time.Sleep(time.Second)
		b.expect(b.start(t.Context()), tryTrip, nil)
		mustMatch(t, locktest.WaitWithin(t, hookDelay, first, "the try returns"), nil)
	})
}

// The hook keeps a grant from its try, so the lock is neither free nor held by anybody.
func TestPromiseGrantToABlockedHookRefusesNoTry(t *testing.T) {
	withTries(t, queuedTries, func(t *testing.T, b tryBed) {
		b.onAll("DEL", locktest.Key)
		breakOnce(&b.addHook().After, func() { time.Sleep(hookDelay) })
		first, second := b.start(t.Context()), b.start(t.Context())
		err := locktest.WaitWithin(t, hookDelay, second, "the try returns")
		mustMatch(t, err, warlock.ErrUnavailable)
		mustMatch(t, locktest.WaitWithin(t, hookDelay, first, "the try returns"), nil)
	})
}

// The holder may be retaining the lock, so the try asks again. That request hangs.
func TestTryThatTimesOutAfterARefusalIsBusy(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const retainer = "00000000-0000-0000-0000-000000000000:1r"
		m := locktest.NewMutex(s, resendDelay/2, silently)
		locktest.LockOnce(t, m)
		s.Do("SET", locktest.Key, retainer)
		s.Link.InjectFaults(func(n int) redistest.Fault {
			if n == 2 {
				return redistest.Dropped
			}
			return redistest.NoFault
		})
		locked, err := m.TryLockContext(t.Context())
		if locked || err != nil {
			t.Errorf("got %v, %v; want a refusal", locked, err)
		}
		time.Sleep(time.Minute) // for the request that hangs
	})
}
