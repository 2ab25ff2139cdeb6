package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A blockingCall is a call with a context that needs a reply from Redis.
type blockingCall struct {
	prepare func(*redis.Client) func(context.Context) error

	grace time.Duration // how long it waits for Redis after its context ends
	holds bool          // the lock is still held after the call fails
}

var blockingCalls = map[string]blockingCall{
	"LockContext": {grace: cleanupTimeout, prepare: func(c *redis.Client) contextCall {
		return mutexOf(c).LockContext
	}},
	"TryLockContext": {grace: cleanupTimeout, prepare: func(c *redis.Client) contextCall {
		return tryLockErr(mutexOf(c).TryLockContext)
	}},
	"RLockContext": {grace: cleanupTimeout, prepare: func(c *redis.Client) contextCall {
		return rwOf(c).RLockContext
	}},
	"RLockContext beside a reader": {holds: true, prepare: func(c *redis.Client) contextCall {
		rw := rwOf(c)
		rw.RLock()
		time.Sleep(time.Second) // the next reader has to check for waiting writers
		return rw.RLockContext
	}},
	"Keyed.LockContext": {grace: cleanupTimeout, prepare: func(c *redis.Client) contextCall {
		return locktest.KeyedWriteLocker(keyedOf(c), locktest.ID).LockContext
	}},
	"LockAll": {grace: cleanupTimeout, prepare: func(c *redis.Client) contextCall {
		return lockAllCall(keyedOf(c), locktest.ID, "43")
	}},
	"UnlockContext": {grace: unlockTimeout, prepare: func(c *redis.Client) contextCall {
		m := mutexOf(c)
		m.Lock()
		return m.UnlockContext
	}},
	"RUnlockContext": {grace: unlockTimeout, prepare: func(c *redis.Client) contextCall {
		rw := rwOf(c)
		rw.RLock()
		return rw.RUnlockContext
	}},
	"Lease.Extend": {holds: true, prepare: func(c *redis.Client) contextCall {
		m := mutexOf(c)
		m.Lock()
		return func(ctx context.Context) error { return m.Lease().Extend(ctx, time.Minute) }
	}},
	"Inspect": {prepare: func(c *redis.Client) contextCall {
		return func(ctx context.Context) error {
			_, err := warlock.Inspect(ctx, c, locktest.Key)
			return err
		}
	}},
	"Release": {prepare: func(c *redis.Client) contextCall {
		return func(ctx context.Context) error { return warlock.Release(ctx, c, locktest.Key, "a:1") }
	}},
	"Extend": {prepare: func(c *redis.Client) contextCall {
		return func(ctx context.Context) error {
			return warlock.Extend(ctx, c, locktest.Key, "a:1", time.Minute)
		}
	}},
}

// onFrozenServer makes the call while the server is not responding. The call
// must fail with its context's error after exactly want, and its requests must
// leave nothing behind when the server finally runs them.
func (c blockingCall) onFrozenServer(
	t *testing.T, option func(*redis.Options), newContext func(*testing.T) context.Context,
	want time.Duration,
) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(option)
		locktest.LockOnce(t, mutexOf(client)) // so that the last request succeeded
		call := c.prepare(client)
		s.Pause()
		ctx := newContext(t)
		err := returnsAfter(ctx, t, want, call)
		<-ctx.Done() // the connection's deadline may fire first, at the same instant
		if ctx.Err() == context.Canceled && want < overdue {
			wantOnly(t, err, context.Canceled)
		} else {
			mustMatch(t, err, ctx.Err(), warlock.ErrUnavailable)
		}
		locktest.Contains(t, err.Error(), `"invoice:4`)
		s.Resume()
		if !c.holds {
			time.Sleep(repeatReleaseDelay)
			locktest.AssertOnlyFences(t, s)
		}
	})
}

func TestDeadlinesWithAnyClientOptions(t *testing.T) {
	const deadline, minute = 800 * time.Millisecond, time.Minute
	newContext := func(t *testing.T) context.Context { return deadlineIn(t, deadline) }
	options := map[string]func(*redis.Options){
		"defaults":              func(*redis.Options) {},
		"ReadTimeout -1":        func(o *redis.Options) { o.ReadTimeout = -1 },
		"ReadTimeout -2":        func(o *redis.Options) { o.ReadTimeout = -2 },
		"WriteTimeout -2":       func(o *redis.Options) { o.WriteTimeout = -2 },
		"no pipeline pool":      func(o *redis.Options) { o.PipelinePoolSize, o.ReadTimeout = -1, -2 },
		"ContextTimeoutEnabled": func(o *redis.Options) { o.ContextTimeoutEnabled = true },
		"ContextTimeoutEnabled, ReadTimeout -2": func(o *redis.Options) {
			o.ContextTimeoutEnabled, o.ReadTimeout = true, -2
		},
		"timeouts of a minute": func(o *redis.Options) {
			o.ReadTimeout, o.DialTimeout, o.PoolTimeout = minute, minute, minute
			o.MinRetryBackoff, o.MaxRetryBackoff = minute, minute
		},
	}
	for option, set := range redistest.Sample(options, "defaults", "ReadTimeout -2") {
		for name, c := range blockingCalls {
			t.Run(option+"/"+name, func(t *testing.T) {
				c.onFrozenServer(t, set, newContext, deadline+c.grace)
			})
		}
	}
}

// Even a near deadline is honored. A canceled call waits longer for its reply.
func TestCallsEndWithTheirContext(t *testing.T) {
	const soon = 30 * time.Millisecond
	noTimeout := func(o *redis.Options) { o.ReadTimeout = -1 }
	for name, c := range blockingCalls {
		t.Run("deadline/"+name, func(t *testing.T) {
			newContext := func(t *testing.T) context.Context { return deadlineIn(t, soon) }
			c.onFrozenServer(t, noTimeout, newContext, soon+c.grace)
		})
		t.Run("cancel/"+name, func(t *testing.T) {
			want := soon + c.grace
			if c.grace == cleanupTimeout { // its request may take the lock
				want = soon + maxCleanupTimeout
			}
			newContext := func(t *testing.T) context.Context { return canceledIn(t, soon) }
			c.onFrozenServer(t, noTimeout, newContext, want)
		})
	}
}

// A try without a deadline times out after the TTL, when any grant has expired.
func TestTryLockOnAFrozenServer(t *testing.T) {
	const ttl = 4 * time.Second
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), ttl)
		locktest.MustLock(t, f)
		f.Unlock()
		s.Pause()
		err := returnsAfter(t.Context(), t, ttl, tryLockErr(f.TryLockContext))
		mustMatch(t, err, warlock.ErrUnavailable)
		s.Resume()
		time.Sleep(repeatReleaseDelay) // the request that timed out may run after the release
		locktest.AssertOnlyFences(t, s)
	})
}

// A TryRLock that waits for another reader's request also times out after the TTL.
func TestSecondTryRLockOnAFrozenServer(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 4 * time.Second
		rw := locktest.NewRW(s, ttl)
		locktest.RLock(t, rw)
		locktest.RUnlock(t, rw)
		s.Pause()
		first := goCall(t.Context(), rw.RLockContext)
		s.WaitIdle()
		err := returnsAfter(context.Background(), t, ttl, tryLockErr(rw.TryRLockContext))
		mustMatch(t, err, warlock.ErrUnavailable)
		s.Resume()
		s.WaitIdle()
		succeedsBy(t, minPoll, first)
		locktest.RUnlock(t, rw)
		locktest.AssertOnlyFences(t, s)
	})
}
