package contract_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const resendDelay = 500 * time.Millisecond // until a request that hangs is sent again

var queuedTries = []string{"Mutex", "Keyed"} // the calls share one queue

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
		var hook locktest.BrokenHook
		b.client.AddHook(hook.Hook())
		breakOnce(&hook.After, func() { time.Sleep(late) })
		first, second := b.start(t.Context()), b.start(t.Context())
		b.expect(first, tryTrip+late, nil)
		b.expect(second, 0, errRefused)
	})
}

func TestPromiseHookThatHangsDoesNotHoldUpLaterTries(t *testing.T) {
	withTries(t, queuedTries, func(t *testing.T, b tryBed) {
		var hung atomic.Bool
		b.client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if !hung.Swap(true) {
					<-ctx.Done()
				}
				return next(ctx, cmd)
			},
		})
		first, second := b.start(t.Context()), b.start(t.Context())
		b.expect(first, resendDelay+tryTrip, errRefused)
		b.expect(second, tryTrip, errRefused)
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
