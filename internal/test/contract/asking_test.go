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

// loading is the answer of a server that has just started.
type loading struct{}

func (loading) Error() string { return "LOADING Redis is loading the dataset in memory" }
func (loading) RedisError()   {}

// A server refuses all requests for a while. A waiter goes on asking at growing intervals of up
// to 128 ms, as behind a holder that tells nobody.
func TestWaiterAsksAServerInTroubleSeldom(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, asked := s.Client(), new(atomic.Int64)
		client.AddHook(redistest.Hook{Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if !redistest.IsScript(cmd) || redistest.IsProbe(cmd) {
				return next(ctx, cmd)
			}
			asked.Add(1)
			return loading{}
		}})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := warlock.NewMutex(client, locktest.Key, locktest.LongTTL).LockContext(ctx)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, new(loading)) {
			t.Errorf("LockContext: %v", err)
		}
		// After five shorter pauses, each lasts from 64 to 128 ms.
		const least, most = int64(10 * time.Second / backoff.Max), int64(20*time.Second/backoff.Max) + 6
		if n := asked.Load(); n < least || n > most {
			t.Errorf("%d requests in 10 s, want %d to %d", n, least, most)
		}
	})
}

// The clock moves past the next request while one is under way. The waiter asks
// again at once: a fake clock may never move again.
func TestWaiterAsksAtOnceAfterALateAnswer(t *testing.T) {
	for name, answer := range map[string]error{"a grant that has run out": nil, "an error": loading{}} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, clock, late := redistest.NoMessages(s), clockwork.NewFakeClock(), new(atomic.Bool)
				client.AddHook(redistest.Hook{Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
					if redistest.IsScript(cmd) && !late.Swap(true) {
						clock.Advance(locktest.LongTTL)
						if answer != nil {
							return answer
						}
					}
					return next(ctx, cmd)
				}})
				began := time.Now()
				locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithClock(clock)))
				if took := time.Since(began); took > 0 {
					t.Errorf("the waiter had the lock after %v", took)
				}
			})
		})
	}
}

// A ringingClock counts the timers that have rung.
type ringingClock struct {
	*clockwork.FakeClock
	rung atomic.Int64
}

func (c *ringingClock) AfterFunc(d time.Duration, f func()) clockwork.Timer {
	return c.FakeClock.AfterFunc(d, func() { c.rung.Add(1); f() })
}

// The mailbox opens, and cuts the first pause short. The timer of that pause
// does not ring: just after the answer, it would cost one more request.
func TestWokenWaiterStopsItsTimer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		client, clock := s.Client(), &ringingClock{FakeClock: clockwork.NewFakeClock()}
		asked := redistest.CountScripts(client)
		client.AddHook(redistest.Before(func(script redis.Cmder) {
			if asked.Load() == 2 && !redistest.IsProbe(script) {
				clock.Advance(10 * time.Millisecond) // more than the first pause
			}
		}))
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithClock(clock))
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		if n, rung := asked.Load(), clock.rung.Load(); n != 2 || rung != 0 {
			t.Errorf("%d requests were made and %d timers rang, want 2 and 0", n, rung)
		}
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}
