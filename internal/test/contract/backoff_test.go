package contract_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// loading is the error reply of a server that has just started.
type loading struct{}

func (loading) Error() string { return "LOADING Redis is loading the dataset in memory" }
func (loading) RedisError()   {}

// While every request fails, a waiter retries with a backoff of up to 128 ms,
// as it does behind a holder that sends no notifications.
func TestWaiterBacksOffOnTransientErrors(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, requests := s.Client(), new(atomic.Int64)
		client.AddHook(redistest.Hook{Process: func(ctx context.Context, cmd redis.Cmder,
			next redis.ProcessHook) error {
			if !redistest.IsScript(cmd) || redistest.IsProbe(cmd) {
				return next(ctx, cmd)
			}
			requests.Add(1)
			return loading{}
		}})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := warlock.NewMutex(client, locktest.Key, locktest.LongTTL).LockContext(ctx)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, new(loading)) {
			t.Errorf("LockContext: %v", err)
		}
		// After five shorter delays, each lasts 64 to 128 ms.
		const least, most = int64(10 * time.Second / backoff.Max), int64(20*time.Second/backoff.Max) + 6
		if n := requests.Load(); n < least || n > most {
			t.Errorf("%d requests in 10 s, want %d to %d", n, least, most)
		}
	})
}

// If the next attempt becomes due while a request is in flight, the waiter retries
// at once. It must not set a timer, because a fake clock may never advance again.
func TestWaiterRetriesAtOnceAfterLateReply(t *testing.T) {
	for name, reply := range map[string]error{"an expired grant": nil, "an error": loading{}} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, clock, late := redistest.NoMessages(s), clockwork.NewFakeClock(), new(atomic.Bool)
				client.AddHook(redistest.Hook{Process: func(ctx context.Context, cmd redis.Cmder,
					next redis.ProcessHook) error {
					if redistest.IsScript(cmd) && !late.Swap(true) {
						clock.Advance(locktest.LongTTL)
						if reply != nil {
							return reply
						}
					}
					return next(ctx, cmd)
				}})
				began := time.Now()
				locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL,
					warlock.WithClock(clock)))
				if took := time.Since(began); took > 0 {
					t.Errorf("the waiter had the lock after %v", took)
				}
			})
		})
	}
}

type firedTimerCounter struct {
	*clockwork.FakeClock
	fired atomic.Int64
}

func (c *firedTimerCounter) AfterFunc(d time.Duration, f func()) clockwork.Timer {
	return c.FakeClock.AfterFunc(d, func() { c.fired.Add(1); f() })
}

// When the subscriber becomes active, it wakes the waiter during its first backoff.
// That timer must be stopped, or it would cause an extra request just after the reply.
func TestWokenWaiterStopsItsTimer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		client, clock := s.Client(), &firedTimerCounter{FakeClock: clockwork.NewFakeClock()}
		requests := redistest.CountScripts(client)
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if requests.Load() == 2 && !redistest.IsProbe(script) {
				clock.Advance(10 * time.Millisecond) // longer than the first backoff
			}
		}))
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithClock(clock))
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		if n, fired := requests.Load(), clock.fired.Load(); n != 2 || fired != 0 {
			t.Errorf("%d requests were made and %d timers fired, want 2 and 0", n, fired)
		}
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}
