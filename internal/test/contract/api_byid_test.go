package contract_test

import (
	"context"
	"errors"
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
		client := s.Client()
		m := locktest.NewMutex(s, locktest.LongTTL)
		l := locktest.Lock(t, m)
		err := warlock.Release(t.Context(), client, locktest.Key, "somebody else")
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release with the wrong ID: %v", err)
		}
		locktest.Contains(t, err.Error(), `"invoice:42"`)
		if s.Get(locktest.Key) != l.ID() {
			t.Fatal("Release with the wrong ID freed the lock")
		}
		if err := warlock.Release(t.Context(), client, locktest.Key, l.ID()); err != nil {
			t.Errorf("Release: %v", err)
		}
		locktest.AssertOnlyFences(t, s)
		err = warlock.Release(t.Context(), client, locktest.Key, l.ID())
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release of a free lock: %v", err)
		}
		if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext by the holder: %v", err)
		}
	})
}

func TestExtendByID(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := locktest.NewMutex(s, time.Minute)
		l := locktest.Lock(t, m)
		if err := warlock.Extend(t.Context(), client, locktest.Key, l.ID(), time.Hour); err != nil ||
			s.TTL(locktest.Key) != time.Hour {
			t.Errorf("Extend: %v, the key's TTL is %v", err, s.TTL(locktest.Key))
		}
		if err := warlock.Extend(t.Context(), client, locktest.Key, l.ID(), time.Second); err != nil ||
			s.TTL(locktest.Key) != time.Hour {
			t.Errorf("Extend to a shorter TTL: %v, the key's TTL is %v", err, s.TTL(locktest.Key))
		}
		err := warlock.Extend(t.Context(), client, locktest.Key, "somebody else", time.Hour)
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Extend with the wrong ID: %v", err)
		}
		locktest.Unlock(t, m)
		err = warlock.Extend(t.Context(), client, locktest.Key, l.ID(), time.Hour)
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Extend of a free lock: %v", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

func TestByIDWithBadArguments(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		ctx := t.Context()
		for name, c := range map[string]struct {
			err  error
			text []string
		}{
			"release: nil client": {warlock.Release(ctx, nil, locktest.Key, "id"),
				[]string{"client", `"invoice:42"`}},
			"release: empty key": {warlock.Release(ctx, client, "", "id"), []string{"key is empty"}},
			"release: empty ID": {warlock.Release(ctx, client, locktest.Key, ""),
				[]string{`"invoice:42"`, "lock not held"}},
			"extend: nil client": {warlock.Extend(ctx, nil, locktest.Key, "id", locktest.LongTTL),
				[]string{"client", `"invoice:42"`}},
			"extend: empty key": {warlock.Extend(ctx, client, "", "id", locktest.LongTTL),
				[]string{"key is empty"}},
			"extend: short ttl": {warlock.Extend(ctx, client, locktest.Key, "id", time.Millisecond),
				[]string{`"invoice:42"`, "1ms", "10ms"}},
		} {
			if c.err == nil {
				t.Errorf("%s: no error", name)
				continue
			}
			locktest.Contains(t, c.err.Error(), append(c.text, "warlock: ")...)
		}
	})
}

// Release retries for a second, and then reports the last error.
func TestReleaseWithoutRedis(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.Down()
		release := blockingCalls["Release"].prepare(s.Client(locktest.NoRetries)) // dials for 400 ms
		err := returnsAfter(t.Context(), t, time.Second, release)
		mustMatch(t, err, warlock.ErrUnavailable, syscall.ECONNREFUSED)
		const deadline = 700 * time.Millisecond
		err = returnsAfter(deadlineIn(t, deadline), t, deadline, release)
		mustMatch(t, err, context.DeadlineExceeded)
	})
}

func TestReleaseOnWrongKeyType(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("RPUSH", locktest.Key, "id")
		err := warlock.Release(t.Context(), s.Client(), locktest.Key, "id")
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release: %v", err)
		}
		if s.Do("LLEN", locktest.Key) != int64(1) {
			t.Error("Release deleted a list")
		}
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
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, id); err != nil {
			t.Error(err)
		}
		if holder := s.Get(locktest.Key); holder != "" {
			t.Errorf("%q still has the lock", holder)
		}
	})
}

// Release compares a foreign ID exactly: "job:1" does not match "job:01".
func TestReleaseOfASimilarID(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", locktest.Key, "job:01", "PX", 60_000)
		err := warlock.Release(t.Context(), s.Client(), locktest.Key, "job:1")
		if !errors.Is(err, warlock.ErrNotHeld) || s.Get(locktest.Key) != "job:01" {
			t.Errorf("Release: %v, and %q has the lock", err, s.Get(locktest.Key))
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
		eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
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
