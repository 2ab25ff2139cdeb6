package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// inOutages runs test with a client and a function that makes its server fail, for each way
// to fail. It checks that one failed release is logged if wantLog is set, and none otherwise.
func inOutages(t *testing.T, wantLog bool,
	test func(t *testing.T, client redis.UniversalClient, log warlock.Option, fail func()),
) {
	for name, fail := range map[string]func(*redistest.Link){
		"down": (*redistest.Link).Down, "frozen": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				log, link := new(redistest.Log), new(redistest.Link)
				test(t, link.Client(s), warlock.WithLogger(log.Logger()), func() { fail(link) })
				if n := log.Count("release failed"); (n == 1) != wantLog {
					t.Errorf("the log has %d failed releases:\n%s", n, log)
				}
			})
		})
	}
}

// If Redis goes away during the work, every form of Do returns the result after a second.
func TestDoWaitsASecondForTheRelease(t *testing.T) {
	const key, ttl = locktest.Key, time.Hour
	type work = func(context.Context) error
	tried := func(_ bool, err error) error { return err }
	for name, do := range map[string]func(
		context.Context, redis.UniversalClient, warlock.Option, work,
	) error{
		"Do": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.Do(ctx, c, key, ttl, fn, o)
		},
		"TryDo": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return tried(warlock.TryDo(ctx, c, key, ttl, fn, o))
		},
		"Mutex": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewMutex(c, key, ttl, o).Do(ctx, fn)
		},
		"RDo": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewRWMutex(c, key, ttl, o).RDo(ctx, fn)
		},
		"Keyed": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return tried(warlock.NewKeyed(c, key, ttl, o).TryDo(ctx, "a", fn))
		},
		"DoAll": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewKeyed(c, key, ttl, o).DoAll(ctx, []string{"a", "b"}, fn)
		},
		"permit": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewSemaphore(c, key, 2, ttl, o).Do(ctx, fn)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inOutages(t, true, func(t *testing.T, c redis.UniversalClient, o warlock.Option, fail func()) {
				result := errors.New("the result")
				err := returnsAfter(deadlineIn(t, ttl), t, time.Second, func(ctx context.Context) error {
					return do(ctx, c, o, func(context.Context) error { fail(); return result })
				})
				if err != result {
					t.Errorf("got %v, want the function's result alone", err)
				}
			})
		})
	}
}

// Without a deadline, a release waits for 10 seconds instead of the TTL. Only a Lock's is logged.
func TestReleaseWaitsTenSeconds(t *testing.T) {
	const key, ttl = locktest.Key, time.Hour
	type release = func(context.Context) error
	for name, lock := range map[string]func(*testing.T, redis.UniversalClient, warlock.Option) release{
		"Lock": func(t *testing.T, c redis.UniversalClient, o warlock.Option) release {
			l, err := warlock.Acquire(t.Context(), c, key, ttl, o)
			mustMatch(t, err, nil)
			return l.Release
		},
		"Mutex": func(t *testing.T, c redis.UniversalClient, o warlock.Option) release {
			m := warlock.NewMutex(c, key, ttl, o)
			m.Lock()
			return m.UnlockContext
		},
		"Semaphore": func(t *testing.T, c redis.UniversalClient, o warlock.Option) release {
			sem := warlock.NewSemaphore(c, key, 2, ttl, o)
			mustMatch(t, sem.Acquire(t.Context()), nil)
			return sem.ReleaseContext
		},
	} {
		t.Run(name, func(t *testing.T) {
			for deadline, want := range map[time.Duration]time.Duration{
				0: 10 * time.Second, 30 * time.Second: 31 * time.Second,
			} {
				inOutages(t, name == "Lock",
					func(t *testing.T, c redis.UniversalClient, o warlock.Option, fail func()) {
						release, ctx := lock(t, c, o), t.Context()
						fail()
						if deadline > 0 {
							ctx = deadlineIn(t, deadline)
						}
						mustMatch(t, returnsAfter(ctx, t, want, release), warlock.ErrUnavailable)
					})
			}
		})
	}
}

func TestLockAllWaitsASecondForTheRelease(t *testing.T) {
	inOutages(t, true, func(t *testing.T, c redis.UniversalClient, o warlock.Option, fail func()) {
		unlock, err := warlock.NewKeyed(c, locktest.Prefix, time.Hour, o).LockAll(t.Context(), "a", "b")
		mustMatch(t, err, nil)
		fail()
		start := time.Now()
		unlock()
		if time.Since(start) != time.Second {
			t.Errorf("unlock took %v, want 1s", time.Since(start))
		}
	})
}

func TestYieldWaitsTenSeconds(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.RetainedMutex(t, s)
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		mustMatch(t, returnsAfter(t.Context(), t, 10*time.Second, m.Yield), warlock.ErrUnavailable)
	})
}
