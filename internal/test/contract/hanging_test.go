package contract_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A call returns at the deadline of its context, and within a second after its
// context was cancelled, although the server hangs. The same holds for a Keyed, for
// readers and for tries.
func TestCallsEndWhileTheServerHangs(t *testing.T) {
	for name, lock := range map[string]func(*redis.Client) func(context.Context) error{
		"Mutex": func(c *redis.Client) func(context.Context) error {
			return warlock.NewMutex(c, locktest.Key, time.Minute).LockContext
		},
		"TryLock": func(c *redis.Client) func(context.Context) error {
			m := warlock.NewMutex(c, locktest.Key, time.Minute)
			return func(ctx context.Context) error { _, err := m.TryLockContext(ctx); return err }
		},
		"RWMutex": func(c *redis.Client) func(context.Context) error {
			return warlock.NewRWMutex(c, locktest.Key, time.Minute).RLockContext
		},
		"Keyed": func(c *redis.Client) func(context.Context) error {
			k := warlock.NewKeyed(c, "invoice:", time.Minute)
			return func(ctx context.Context) error { return k.LockContext(ctx, "42") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Line)
				client := line.Client(s)
				locktest.LockOnce(t, warlock.NewMutex(client, "other", time.Minute)) // the server answers promptly
				for _, deadline := range []time.Duration{30 * time.Millisecond, 800 * time.Millisecond, 5 * time.Second} {
					line.BreakFirst(1000, redistest.Lost)
					ctx, cancel := context.WithTimeout(t.Context(), deadline)
					began := time.Now()
					err := lock(client)(ctx)
					cancel()
					if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) ||
						took < deadline || took > deadline+200*time.Millisecond {
						t.Errorf("with a deadline after %v: %v after %v", deadline, err, took)
					}
					line.Break(nil)
					time.Sleep(5 * time.Second)
					locktest.LockOnce(t, warlock.NewMutex(client, "other", time.Minute))
				}
				line.BreakFirst(1000, redistest.Lost)
				m := warlock.NewMutex(client, locktest.Key, time.Minute, warlock.WithMaxWait(50*time.Millisecond))
				limited := time.Now()
				err := m.LockContext(t.Context())
				if took := time.Since(limited); err == nil || took > 250*time.Millisecond {
					t.Errorf("with a limit of 50 ms: %v after %v", err, took)
				}
				line.Break(nil)
				time.Sleep(5 * time.Second)
				locktest.LockOnce(t, warlock.NewMutex(client, "other", time.Minute))

				line.BreakFirst(1000, redistest.Lost)
				ctx, cancel := context.WithCancel(t.Context())
				began := time.Now()
				time.AfterFunc(10*time.Millisecond, cancel)
				err = lock(client)(ctx)
				if took := time.Since(began); !errors.Is(err, context.Canceled) || took > time.Second {
					t.Errorf("after a cancel: %v after %v", err, took)
				}
				line.Break(nil)
			})
		})
	}
}

// Hooks that are added to a client in use see the requests that follow, however
// a lock is asked for.
func TestHooksThatAreAddedLater(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		for i := range int64(3) {
			var seen atomic.Int64
			client.AddHook(redistest.Counting(&seen))
			if err := m.LockContext(ctx); err != nil {
				t.Fatal(err)
			}
			locktest.Unlock(t, m)
			if got := seen.Load(); got < 2 {
				t.Errorf("hook number %d has seen %d requests, want 2", i, got)
			}
		}
	})
}
