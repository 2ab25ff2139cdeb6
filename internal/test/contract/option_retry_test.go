package contract_test

import (
	"context"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The call returns without a pause after its last attempt, and reports that attempt's result.
func TestRetryLimitsAttempts(t *testing.T) {
	const pause = 70 * time.Millisecond
	for fault, want := range map[string]error{
		"": warlock.ErrNotAcquired, loadingReply: warlock.ErrUnavailable,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
			client, start := s.Client(locktest.NoRetries), time.Now()
			learnPrefix(t, client)
			s.Link.SetError(fault)
			var at []time.Duration // time of each attempt
			client.AddHook(redistest.BeforeScript(func(redis.Cmder) { at = append(at, time.Since(start)) }))
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetry(4, pause))
			err := returnsAfter(t.Context(), t, 3*pause, m.LockContext)
			wantOnly(t, err, want)
			locktest.Contains(t, err.Error(), `"invoice:42"`, "4 attempts", fault)
			synctest.Wait() // no further attempt may follow
			if want := []time.Duration{0, pause, 2 * pause, 3 * pause}; !slices.Equal(at, want) {
				t.Errorf("attempts at %v, want %v", at, want)
			}
		})
	}
}

// The method WithMaxWait replaces the attempts. The options of a constructor both apply.
func TestMethodWithMaxWaitReplacesRetry(t *testing.T) {
	const limit, pause = 30 * time.Second, 100 * time.Millisecond
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
		opts := []warlock.Option{warlock.WithRetry(3, pause), warlock.WithMaxWait(time.Hour)}
		m := locktest.NewMutex(s, locktest.LongTTL, opts...)
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.LongTTL, opts...)
		for _, call := range []contextCall{
			m.WithMaxWait(limit).LockContext,
			locktest.NewRW(s, locktest.LongTTL, opts...).WithMaxWait(limit).RLockContext,
			newSemaphore(s, 2, opts...).WithMaxWait(limit).Acquire,
			lockAllCall(k.WithMaxWait(limit), "41", "42"),
		} {
			wantOnly(t, returnsAfter(t.Context(), t, limit, call), warlock.ErrNotAcquired)
		}
		wantOnly(t, returnsAfter(t.Context(), t, 2*pause, m.LockContext), warlock.ErrNotAcquired)
		try := tryLockErr(m.WithMaxWait(limit).TryLockContext)
		mustMatch(t, returnsAfter(t.Context(), t, 0, try), nil)
	})
}

// An attempt counts even if it needs no request, because the same Mutex holds the lock.
func TestRetryEndsWithoutExtraPause(t *testing.T) {
	const timeout = time.Minute
	for name, c := range map[string]struct {
		attempts    int
		pause, took time.Duration
		want        error
	}{
		"one attempt":   {1, time.Hour, 0, warlock.ErrNotAcquired},
		"two attempts":  {2, time.Second, time.Second, warlock.ErrNotAcquired},
		"longest pause": {math.MaxInt, math.MaxInt64, timeout, context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				retry := warlock.WithRetry(c.attempts, c.pause)
				holder := locktest.NewMutex(s, locktest.LongTTL, retry)
				locktest.Lock(t, holder)
				for _, m := range []*warlock.Mutex{holder, locktest.NewMutex(s, locktest.LongTTL, retry)} {
					err := returnsAfter(deadlineIn(t, timeout), t, c.took, m.LockContext)
					wantOnly(t, err, warlock.ErrNotAcquired, c.want)
				}
			})
		})
	}
}

func TestRetryUsesTheClock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
		clock := clockwork.NewFakeClock()
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithClock(clock),
			warlock.WithRetry(2, time.Hour))
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		clock.Advance(time.Hour)
		wantOnly(t, locktest.Wait(t, done, "the call gives up"), warlock.ErrNotAcquired)
	})
}

// Lock ignores WithRetry's attempt limit. However long the interval is, it gets the lock when
// that is released, or expires.
func TestLockIgnoresTheLimit(t *testing.T) {
	for _, pause := range []time.Duration{time.Hour, math.MaxInt64/2 + 1, math.MaxInt64} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			holder := locktest.NewMutex(s, locktest.LongTTL)
			holder.Lock()
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithRetry(1, pause))
			waiter := locktest.Begin(t, withoutContext(m.Lock))
			time.Sleep(10 * time.Second)
			holder.Unlock()
			waiter.Succeeds()
			m.Unlock()

			s.Do("SET", locktest.Key, "a crashed process", "PX", crashTTL.Milliseconds())
			succeedsAtExpiry(t, locktest.Begin(t, withoutContext(m.Lock)))
		})
	}
}
