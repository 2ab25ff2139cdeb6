package contract_test

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestRetryLimitsAttempts(t *testing.T) {
	const pause = 70 * time.Millisecond
	for name, c := range map[string]struct {
		fault     string
		want, not error
	}{
		"busy":    {"", warlock.ErrNotAcquired, warlock.ErrUnavailable},
		"loading": {"LOADING Redis is loading", warlock.ErrUnavailable, warlock.ErrNotAcquired},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL))
				client, start := s.Client(locktest.NoRetries), time.Now()
				learnPrefix(t, client)
				s.Link.SetError(c.fault)
				var at []time.Duration // time of each attempt
				record := func(redis.Cmder) { at = append(at, time.Since(start)) }
				client.AddHook(redistest.BeforeScript(record))
				m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetry(4, pause))
				err := m.LockContext(locktest.Context(t))
				if !errors.Is(err, c.want) || errors.Is(err, c.not) {
					t.Errorf("LockContext: %v, want %v alone", err, c.want)
				}
				locktest.Contains(t, err.Error(), `"invoice:42"`, "4 attempts", c.fault)
				synctest.Wait() // no further attempt may follow
				if want := []time.Duration{0, pause, 2 * pause, 3 * pause}; !slices.Equal(at, want) {
					t.Errorf("attempts at %v, want %v", at, want)
				}
				if m.Lease() != nil {
					t.Error("Lease() is not nil")
				}
			})
		})
	}
}

// A call returns without another pause after its last attempt or when its
// context ends. An attempt counts even if it needs no request.
func TestRetryEndsWithoutExtraPause(t *testing.T) {
	const timeout = time.Minute
	for name, c := range map[string]struct {
		attempts    int
		pause, took time.Duration
		want        error
	}{
		"one attempt":   {1, time.Hour, 0, warlock.ErrNotAcquired},
		"two attempts":  {2, time.Second, time.Second, warlock.ErrNotAcquired},
		"long pause":    {2, time.Hour, timeout, context.DeadlineExceeded},
		"longest pause": {math.MaxInt, longest, timeout, context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, retry := s.Client(), warlock.WithRetry(c.attempts, c.pause)
				holder := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, retry)
				locktest.Lock(t, holder)
				other, scripts := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, retry),
					redistest.CountScripts(client)
				for _, m := range []*warlock.Mutex{holder, other} {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					done := locktest.Go(func() error { return m.LockContext(ctx) })
					wantOnly(t, locktest.WaitExactly(t, c.took, done, "the call gives up"),
						warlock.ErrNotAcquired, c.want)
				}
				if got, want := scripts.Load(), int64(1+c.took/c.pause); got != want {
					t.Errorf("%d requests, want %d", got, want)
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

// Lock ignores WithRetry's attempt limit, and a release wakes it however long the interval is.
func TestLockIgnoresTheLimit(t *testing.T) {
	for _, pause := range []time.Duration{
		time.Second, longest/2 + 1, longest - time.Millisecond, longest,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			holder := locktest.NewMutex(s, locktest.LongTTL)
			holder.Lock()
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithRetry(1, pause))
			done := locktest.Go(func() error { m.Lock(); return nil })
			time.Sleep(10 * time.Second)
			locktest.Unlock(t, holder)
			locktest.Wait(t, done, "Lock returns")
			locktest.Unlock(t, m)
			locktest.AssertOnlyFences(t, s)
		})
	}
}

// However long the retry interval is, a waiter retries when the holder's key expires.
func TestWaiterRetriesAtHolderExpiry(t *testing.T) {
	for _, pause := range []time.Duration{time.Hour, longest} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Do("SET", locktest.Key, "a crashed process", "PX", 50)
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithRetry(0, pause))
			done := locktest.Go(func() error { return m.LockContext(t.Context()) })
			if err := locktest.WaitExactly(t, 51*time.Millisecond, done, "the lock is held"); err != nil {
				t.Error(err)
			}
		})
	}
}

// If the context ends just as a retry is due, the error still has the last result.
func TestContextEndsBetweenAttempts(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const pause = 100 * time.Millisecond
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		readOnly := s.Client()
		readOnly.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if t.Context().Err() != nil { // the retries of releases end with the client
					return next(ctx, cmd)
				}
				return errors.New("READONLY You can't write against a read only replica.")
			},
		})
		for range 20 { // the order of the two events is random
			for client, want := range map[*redis.Client]string{s.Client(): "held by", readOnly: "READONLY"} {
				m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetry(5, pause))
				ctx, cancel := context.WithTimeout(t.Context(), pause)
				if err := m.LockContext(ctx); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("LockContext returns %v, want %q in it", err, want)
				}
				cancel()
			}
		}
	})
}
