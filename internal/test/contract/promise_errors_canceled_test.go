package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A newCall returns a call that locks locktest.Key, and may leave it locked.
type newCall func(c *redis.Client, opts ...warlock.Option) contextCall

// firstCalls returns, by name, the calls with which a client can begin to lock on one server.
func firstCalls() map[string]newCall {
	const key, ttl = locktest.Key, time.Minute
	calls := map[string]newCall{
		"LockAll": func(c *redis.Client, opts ...warlock.Option) contextCall {
			return lockAllCall(warlock.NewKeyed(c, locktest.Prefix, ttl, opts...), locktest.ID, "43")
		},
		"Semaphore": func(c *redis.Client, opts ...warlock.Option) contextCall {
			return warlock.NewSemaphore(c, key, 2, ttl, opts...).Acquire
		},
		"Semaphore, try": func(c *redis.Client, opts ...warlock.Option) contextCall {
			return tryLockErr(warlock.NewSemaphore(c, key, 2, ttl, opts...).TryAcquireContext)
		},
	}
	for name, newLocker := range locktest.Lockers {
		calls[name] = func(c *redis.Client, opts ...warlock.Option) contextCall {
			return newLocker(c, ttl, opts...).LockContext
		}
		calls[name+", try"] = func(c *redis.Client, opts ...warlock.Option) contextCall {
			return tryLockErr(newLocker(c, ttl, opts...).TryLockContext)
		}
	}
	for name, mode := range map[string][]warlock.Option{
		"exclusive": nil, "shared": {warlock.WithShared()}, "limited": {warlock.WithLimit(2)},
	} {
		calls["Do, "+name] = func(c *redis.Client, opts ...warlock.Option) contextCall {
			return func(ctx context.Context) error {
				return warlock.Do(ctx, c, key, ttl, noWork, append(opts, mode...)...)
			}
		}
		calls["TryDo, "+name] = func(c *redis.Client, opts ...warlock.Option) contextCall {
			return tryLockErr(func(ctx context.Context) (bool, error) {
				return warlock.TryDo(ctx, c, key, ttl, noWork, append(opts, mode...)...)
			})
		}
	}
	return calls
}

// eachFirstCall runs test in a bubble for each of firstCalls.
func eachFirstCall(t *testing.T, test func(*testing.T, *redistest.Server, newCall)) {
	for name, prepare := range firstCalls() {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, prepare) })
		})
	}
}

// Promise: calls that are canceled while Redis is healthy give only their context's error, to their
// callers and to observers. Some of them wait for the request of another.
func TestPromiseCancellationIsNotAnOutage(t *testing.T) {
	for name, option := range map[string]warlock.Option{
		"plain": warlock.WithName("plain"), "WithRetry": warlock.WithRetry(3, time.Second),
		"WithMaxWait": warlock.WithMaxWait(time.Minute),
	} {
		t.Run(name, func(t *testing.T) {
			eachFirstCall(t, func(t *testing.T, s *redistest.Server, prepare newCall) {
				s.Link.SetDelay(farTrip)
				s.Link.SetDialRoundTrips(2) // too slow for the dial that looks for a reason
				events := new(locktest.Recorder)
				call := prepare(s.Client(), option, warlock.WithObserver(events))
				for range 2 { // while the client connects, and then with a connection
					var calls sync.WaitGroup
					for range 4 {
						calls.Go(func() { checkOnlyCanceled(t, call(canceledIn(t, time.Millisecond))) })
					}
					calls.Wait()
					time.Sleep(time.Second)
				}
				for _, e := range events.Take() {
					checkOnlyCanceled(t, e.Err)
				}
			})
		})
	}
}

// checkOnlyCanceled checks that err, unless it is nil, reports a cancellation and nothing else.
func checkOnlyCanceled(t *testing.T, err error) {
	if err != nil && (!errors.Is(err, context.Canceled) ||
		errors.Is(err, warlock.ErrUnavailable) || errors.Is(err, warlock.ErrNotAcquired)) {
		t.Errorf("got %v, want only a cancellation", err)
	}
}

// The failure of an earlier call says nothing about a later one.
func TestCancellationAfterAnOutage(t *testing.T) {
	eachFirstCall(t, func(t *testing.T, s *redistest.Server, prepare newCall) {
		call := prepare(s.Client(failFast))
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		mustMatch(t, call(canceledIn(t, 100*time.Millisecond)), warlock.ErrUnavailable)
		s.Link.SetError("")
		time.Sleep(time.Minute)
		s.Link.SetDelay(farTrip)
		wantOnly(t, call(canceledIn(t, time.Millisecond)), context.Canceled)
		time.Sleep(time.Second)
	})
}

// A canceled call reports an outage although go-redis is still dialing.
func TestCancellationWhileRedisIsDown(t *testing.T) {
	eachFirstCall(t, func(t *testing.T, s *redistest.Server, prepare newCall) {
		s.Link.Down()
		err := prepare(s.Client())(canceledIn(t, time.Millisecond))
		mustMatch(t, err, context.Canceled, warlock.ErrUnavailable, syscall.ECONNREFUSED)
	})
}

// Once any request of its client is overdue, a canceled call reports that Redis does not reply.
func TestCancellationWhileRedisHangs(t *testing.T) {
	eachFirstCall(t, func(t *testing.T, s *redistest.Server, prepare newCall) {
		client := s.Client()
		other := warlock.NewMutex(client, "other", time.Minute)
		locktest.LockOnce(t, other)
		s.Link.Freeze()
		defer s.Link.Thaw()
		mustMatch(t, other.LockContext(canceledIn(t, overdue)), warlock.ErrUnavailable)
		mustMatch(t, prepare(client)(canceledIn(t, time.Millisecond)),
			context.Canceled, warlock.ErrUnavailable)
	})
}

// The same holds for the calls that do not lock.
func TestCancellationOfOtherCalls(t *testing.T) {
	const key, ttl = locktest.Key, locktest.LongTTL
	for name, call := range map[string]func(context.Context, *redis.Client, *warlock.Lock) error{
		"Inspect": func(ctx context.Context, c *redis.Client, _ *warlock.Lock) error {
			_, err := warlock.Inspect(ctx, c, key)
			return err
		},
		"Release": func(ctx context.Context, c *redis.Client, _ *warlock.Lock) error {
			return warlock.Release(ctx, c, key, "another ID")
		},
		"Extend": func(ctx context.Context, c *redis.Client, l *warlock.Lock) error {
			return warlock.Extend(ctx, c, key, l.ID(), ttl)
		},
		"Lock.Extend": func(ctx context.Context, _ *redis.Client, l *warlock.Lock) error {
			return l.Extend(ctx, ttl)
		},
	} {
		for _, silence := range []time.Duration{0, overdue - 1, overdue} {
			t.Run(fmt.Sprint(name, "/", silence), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					client := s.Client()
					l, err := warlock.Acquire(t.Context(), client, key, ttl)
					if err != nil {
						t.Fatal(err)
					}
					s.Link.Freeze()
					defer s.Link.Thaw()
					if err := call(canceledIn(t, silence), client, l); silence < overdue {
						wantOnly(t, err, context.Canceled)
					} else {
						mustMatch(t, err, warlock.ErrUnavailable)
					}
				})
			})
		}
	}
}

func TestCancellationOfYield(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		m.Lock()
		s.Link.SetDelay(farTrip)
		go m.Unlock()
		time.Sleep(time.Millisecond)
		wantOnly(t, m.Yield(canceledIn(t, time.Millisecond)), context.Canceled)
		time.Sleep(time.Second)
	})
}
