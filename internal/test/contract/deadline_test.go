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

// timeouts are options of a client that say how long it waits, and for what.
var timeouts = map[string]func(*redis.Options){
	"defaults":                        func(*redis.Options) {},
	"ReadTimeout -1":                  func(o *redis.Options) { o.ReadTimeout = -1 },
	"ReadTimeout -2":                  func(o *redis.Options) { o.ReadTimeout = -2 },
	"WriteTimeout -2":                 func(o *redis.Options) { o.WriteTimeout = -2 },
	"ReadTimeout a minute":            func(o *redis.Options) { o.ReadTimeout = time.Minute },
	"ContextTimeoutEnabled":           func(o *redis.Options) { o.ContextTimeoutEnabled = true },
	"ContextTimeoutEnabled, never -2": func(o *redis.Options) { o.ContextTimeoutEnabled, o.ReadTimeout = true, -2 },
	"DialTimeout, PoolTimeout a minute": func(o *redis.Options) {
		o.DialTimeout, o.PoolTimeout, o.MinRetryBackoff = time.Minute, time.Minute, time.Minute
		o.MaxRetryBackoff = time.Minute
	},
	"no pipeline pool": func(o *redis.Options) { o.PipelinePoolSize, o.ReadTimeout = -1, -2 },
}

// calls prepare what has a context, with a client whose server still answers.
var calls = map[string]func(t *testing.T, c *redis.Client) func(context.Context) error{
	"LockContext": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		return warlock.NewMutex(c, locktest.Key, time.Minute).LockContext
	},
	"TryLockContext": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		m := warlock.NewMutex(c, locktest.Key, time.Minute)
		return func(ctx context.Context) error { _, err := m.TryLockContext(ctx); return err }
	},
	"UnlockContext": func(t *testing.T, c *redis.Client) func(context.Context) error {
		m := warlock.NewMutex(c, locktest.Key, time.Minute)
		locktest.Lock(t, m)
		return m.UnlockContext
	},
	"Lease.Extend": func(t *testing.T, c *redis.Client) func(context.Context) error {
		l := locktest.Lock(t, warlock.NewMutex(c, locktest.Key, time.Minute))
		return func(ctx context.Context) error { return l.Extend(ctx, time.Minute) }
	},
	"RLockContext": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		return warlock.NewRWMutex(c, locktest.Key, time.Minute).RLockContext
	},
	"RLockContext beside a reader": func(t *testing.T, c *redis.Client) func(context.Context) error {
		rw := warlock.NewRWMutex(c, locktest.Key, time.Minute)
		locktest.RLock(t, rw)
		time.Sleep(time.Second) // Redis has to be asked again
		return rw.RLockContext
	},
	"RUnlockContext": func(t *testing.T, c *redis.Client) func(context.Context) error {
		rw := warlock.NewRWMutex(c, locktest.Key, time.Minute)
		locktest.RLock(t, rw)
		return rw.RUnlockContext
	},
	"Keyed.LockContext": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		k := warlock.NewKeyed(c, "invoice:", time.Minute)
		return func(ctx context.Context) error { return k.LockContext(ctx, "42") }
	},
	"LockAll": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		k := warlock.NewKeyed(c, "invoice:", time.Minute)
		return func(ctx context.Context) error { _, err := k.LockAll(ctx, "42", "43"); return err }
	},
	"Inspect": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := warlock.Inspect(ctx, c, locktest.Key)
			return err
		}
	},
	"Release": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		return func(ctx context.Context) error { return warlock.Release(ctx, c, locktest.Key, "a:1") }
	},
	"Extend": func(_ *testing.T, c *redis.Client) func(context.Context) error {
		return func(ctx context.Context) error { return warlock.Extend(ctx, c, locktest.Key, "a:1", time.Minute) }
	},
}

// A call returns within a second after the deadline of its context, whatever the options of the
// client say. The server hangs.
func TestDeadlinesWhateverTheClientsOptions(t *testing.T) {
	const deadline = time.Second
	for option, set := range timeouts {
		for name, prepare := range calls {
			t.Run(option+"/"+name, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					line := new(redistest.Line)
					client := line.Client(s, set)
					locktest.LockOnce(t, warlock.NewMutex(client, "other", time.Minute)) // the server answers promptly
					call := prepare(t, client)
					line.Break(func(int) redistest.Fault { return redistest.Lost })
					ctx, cancel := context.WithTimeout(t.Context(), deadline)
					defer cancel()
					began := time.Now()
					err := call(ctx)
					if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took > deadline+time.Second {
						t.Errorf("%v after %v", err, took)
					}
					line.Break(nil)
				})
			})
		}
	}
}
