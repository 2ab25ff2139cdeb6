package contract_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestReleaseByID(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, m := s.Client(), locktest.NewMutex(s, locktest.LongTTL)
		release := func(id string) error {
			return warlock.Release(t.Context(), client, locktest.Key, id)
		}
		id := locktest.Lock(t, m).ID()
		locktest.Contains(t, fmt.Sprint(release("")), `"invoice:42"`, "lock not held")
		mustMatch(t, release("somebody else"), warlock.ErrNotHeld)
		mustMatch(t, release(id), nil)
		locktest.AssertOnlyFences(t, s)
		mustMatch(t, release(id), warlock.ErrNotHeld)
		mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)

		s.Do("SET", locktest.Key, "job:01", "PX", 60_000) // another program's ID must match exactly
		mustMatch(t, release("job:1"), warlock.ErrNotHeld)
		mustMatch(t, release("job:01"), nil)
	})
}

func TestExtendByID(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, m := s.Client(), locktest.NewMutex(s, time.Minute)
		extend := func(id string, ttl time.Duration) error {
			return warlock.Extend(t.Context(), client, locktest.Key, id, ttl)
		}
		id := locktest.Lock(t, m).ID()
		mustMatch(t, extend(id, time.Hour), nil)
		mustMatch(t, extend(id, time.Second), nil) // never shortens the lease
		mustMatch(t, extend("somebody else", 2*time.Hour), warlock.ErrNotHeld)
		if ttl := s.TTL(locktest.Key); ttl != time.Hour {
			t.Errorf("the key expires in %v, want an hour", ttl)
		}
		locktest.Unlock(t, m)
		mustMatch(t, extend(id, time.Hour), warlock.ErrNotHeld)
		locktest.AssertOnlyFences(t, s)
	})
}

// Without Redis, Release gives up by itself and reports the last error.
func TestReleaseWithoutRedis(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.Down()
		client := s.Client(locktest.NoRetries)
		done := locktest.Go(func() error { return warlock.Release(t.Context(), client, "key", "id") })
		err := locktest.WaitWithin(t, 2*time.Second, done, "Release returns")
		mustMatch(t, err, warlock.ErrUnavailable, syscall.ECONNREFUSED)
	})
}

// Release with the holder's ID frees a lock that is in its minimum hold after Unlock.
func TestReleaseEndsMinimumHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithMinHold(locktest.LongTTL))
		id := locktest.Lock(t, m).ID()
		locktest.Unlock(t, m)
		if s.Get(locktest.Key) == "" {
			t.Fatal("the lock is free")
		}
		mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, id), nil)
		if holder := s.Get(locktest.Key); holder != "" {
			t.Errorf("%q still has the lock", holder)
		}
	})
}

// lockWithALateRequest locks f after a request that has had no reply. It returns that request.
func lockWithALateRequest(
	t *testing.T, s *redistest.Server, client *redis.Client, f locktest.Locker,
) (late []any) {
	cacheScripts(t, s)
	client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
		if late == nil && !redistest.IsEcho(script) {
			late = slices.Clone(script.Args())
			s.Link.FailNext(1, redistest.Disconnected)
		}
	}))
	f.Lock()
	return late
}

// A late request wins the lock again after a Release, and after other holders that were released by
// ID too. The holder learns of the gap at its next renewal, or when it unlocks.
func TestReleaseByIDOutlastsALateRequest(t *testing.T) {
	const ttl = 9 * time.Second
	for _, wait := range []time.Duration{0, ttl/3 + time.Millisecond} {
		writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			client := s.Client(failFast)
			f := newLocker(client, ttl)
			late := lockWithALateRequest(t, s, client, f)
			lease := f.Lease()
			writes, _ := f.Process.Lock("renewed in the same batch")
			writes.Lock()
			defer writes.Unlock()
			mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, lease.ID()), nil)
			next := mustAcquire(t, s.Client(), warlock.WithoutRenewal())
			mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, next.ID()), nil)
			s.Do(late...)
			if !holds(s, f) {
				t.Fatal("the late request has not got the lock")
			}
			time.Sleep(wait)
			if wait > 0 {
				mustMatch(t, context.Cause(lease.Context()), warlock.ErrLeaseLost)
			}
			mustMatch(t, f.UnlockContext(t.Context()), warlock.ErrLeaseLost)
			redistest.Eventually(t, keyIsGone(s), "the lock is free")
		})
	}
}

// A proxy repeats a request after a Release, so the client has seen no failure. The holder learns
// of the gap although its lease is renewed together with others.
func TestReleaseByIDOutlastsARepeatedRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 9 * time.Second
		cacheScripts(t, s)
		client := s.Client()
		var last atomic.Value
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			last.Store(slices.Clone(script.Args()))
		}))
		k := warlock.NewKeyed(client, locktest.Prefix, ttl, silently)
		ids, requests := numberedIDs(100), make(map[string][]any)
		for _, id := range ids {
			k.Lock(id)
			defer k.Unlock(id)
			requests[id] = last.Load().([]any)
		}
		time.Sleep(ttl) // merged renewals have become the rule
		for _, id := range ids[45:55] {
			mustMatch(t, warlock.Release(t.Context(), s.Admin, locktest.Prefix+id, k.Lease(id).ID()), nil)
			s.Do(requests[id]...)
		}
		time.Sleep(ttl / 2)
		for _, id := range ids[45:55] {
			mustMatch(t, context.Cause(k.Lease(id).Context()), warlock.ErrLeaseLost)
		}
	})
}
