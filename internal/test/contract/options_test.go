package contract_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestLeaseIsRenewedUntilUnlock(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		m := locktest.NewMutex(s, ttl)
		l := locktest.Lock(t, m)
		renewals(t, s, l, ttl, 30)
		if s.Get(locktest.Key) != l.ID() || l.Context().Err() != nil {
			t.Error("the lease was lost")
		}
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)

		time.Sleep(ttl + 2*time.Minute + time.Millisecond) // the fence key's lifetime
		if keys := s.Keys(); len(keys) != 0 {
			t.Errorf("keys never expired: %q", keys)
		}
	})
}

// renewals advances virtual time through n renewals. It fails the test unless
// each is on time and resets the key and l to the full TTL.
func renewals(t *testing.T, s *redistest.Server, l *warlock.Lease, ttl time.Duration, n int) {
	t.Helper()
	for range n {
		time.Sleep(ttl / 3)
		synctest.Wait() // for the renewal's reply
		deadline := time.Until(l.Deadline())
		if left := s.TTL(locktest.Key); left != ttl || deadline != ttl-lease.Margin(ttl) {
			t.Fatalf("the key's TTL is %v, and the deadline is in %v", left, deadline)
		}
	}
}

// assertEndsAtDeadline checks that l is lost exactly at its deadline, in virtual time.
func assertEndsAtDeadline(t *testing.T, l *warlock.Lease) {
	t.Helper()
	locktest.WaitWithin(t, locktest.LongTTL, l.Context().Done(), "the lease ends")
	if late := time.Since(l.Deadline()); late != 0 {
		t.Errorf("the lease ended %v after its deadline", late)
	}
	if cause := context.Cause(l.Context()); !errors.Is(cause, warlock.ErrLeaseLost) {
		t.Errorf("the cause is %v", cause)
	}
}

func TestWithoutRenewal(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"alone":           {warlock.WithoutRenewal()},
		"before max hold": {warlock.WithoutRenewal(), warlock.WithMaxHold(time.Hour)},
		"after max hold":  {warlock.WithMaxHold(time.Hour), warlock.WithoutRenewal()},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m := locktest.NewMutex(s, 9*time.Second, opts...)
				l := locktest.Lock(t, m)
				time.Sleep(8 * time.Second)
				if err := l.Context().Err(); err != nil || s.TTL(locktest.Key) != time.Second {
					t.Errorf("after 8 s of 9: %v; the key's TTL is %v", err, s.TTL(locktest.Key))
				}
				assertEndsAtDeadline(t, l)
				if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("UnlockContext: %v", err)
				}
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func TestWithMaxHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		l := locktest.Lock(t, locktest.NewMutex(s, ttl, warlock.WithMaxHold(10*time.Second)))
		renewals(t, s, l, ttl, 3) // at 3, 6 and 9 s
		assertEndsAtDeadline(t, l)
		if left := s.TTL(locktest.Key); left != lease.Margin(ttl) {
			t.Errorf("the key outlives the lease by %v, want %v", left, lease.Margin(ttl))
		}
		time.Sleep(lease.Margin(ttl) + time.Millisecond)
		if !locktest.NewMutex(s, ttl).TryLock() {
			t.Error("the lock is not free one TTL after the last renewal")
		}
	})
}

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
					wantOnly(t, locktest.WaitExactly(t, c.took, done, "the call gives up"), c.want)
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

func TestLogger(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		m := warlock.NewMutex(s.Client(locktest.NoRetries), locktest.Key, locktest.LongTTL,
			warlock.WithLogger(log.Logger()))
		l := locktest.Lock(t, m)
		s.Do("DEL", locktest.Key)
		locktest.WaitExactly(t, locktest.LongTTL/3, l.Context().Done(), "the lease is lost")
		m.Unlock()
		s.WaitIdle()
		locktest.Contains(t, log.String(), "invoice:42", "lost")

		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		if m.TryLock() {
			t.Error("TryLock succeeded")
		}
		locktest.Contains(t, log.String(), `attempt failed" op=TryLock`, "LOADING")
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		locktest.Contains(t, log.String(), "retrying")
		s.Link.SetError("")
		const firstPoll = 4 * time.Millisecond
		if err := locktest.WaitWithin(t, firstPoll, done, "LockContext returns"); err != nil {
			t.Error(err)
		}
	})
}

// An invalid option does not panic by itself. Calls return its error, and constructors panic.
func TestInvalidOptions(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, ttl := s.Client(), locktest.LongTTL
		for want, option := range map[string]warlock.Option{
			"nil Option":        nil,
			"WithClock(nil)":    warlock.WithClock(nil),
			"WithLogger(nil)":   warlock.WithLogger(nil),
			"WithObserver(nil)": warlock.WithObserver(nil),
			"WithRetry(3, -1s)": warlock.WithRetry(3, -time.Second),
			"WithRetention(0s)": warlock.WithRetention(0),
			"WithMaxHold(0s)":   warlock.WithMaxHold(0),
			"WithMaxWait(0s)":   warlock.WithMaxWait(0),
			"WithMaxWait(-1ms)": warlock.WithMaxWait(-time.Millisecond),
			"WithMinHold(-1s)":  warlock.WithMinHold(-time.Second),
			"at most a year":    warlock.WithMinHold(9000 * time.Hour),
			"WithReplicas(0)":   warlock.WithReplicas(0),
			"WithReplicas(-1)":  warlock.WithReplicas(-1),
			"at most 255 bytes": warlock.WithOwner(strings.Repeat("é", 128)),
		} {
			for _, construct := range []func(){
				func() { warlock.NewMutex(client, locktest.Key, ttl, option) },
				func() { warlock.NewRWMutex(client, locktest.Key, ttl, option) },
				func() { warlock.NewKeyed(client, locktest.Prefix, ttl, option) },
				func() { warlock.NewSemaphore(client, locktest.Key, 1, ttl, option) },
			} {
				locktest.Contains(t, locktest.PanicText(construct), "warlock: ", want)
			}
			if strings.HasPrefix(want, "WithMaxWait") { // see TestMaxWaitWithoutTimeLeft
				continue
			}
			for _, err := range callsByKey(t.Context(), client, option, warlock.WithName("later")) {
				locktest.Contains(t, fmt.Sprint(err), "warlock: ", want)
			}
		}
		if keys := s.Keys(); len(keys) > 0 {
			t.Errorf("the calls have written %q", keys)
		}
	})
}

func TestNoExportedOrPromotedFields(t *testing.T) {
	for _, typ := range []reflect.Type{
		reflect.TypeFor[warlock.Mutex](), reflect.TypeFor[warlock.RWMutex](),
		reflect.TypeFor[warlock.Keyed](), reflect.TypeFor[warlock.Lease](),
	} {
		for _, f := range reflect.VisibleFields(typ) {
			if f.IsExported() {
				t.Errorf("users of %v can read and write its field %s", typ, f.Name)
			}
		}
	}
}
