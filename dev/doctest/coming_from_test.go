package doctest

import (
	"errors"
	"testing"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// ttl is longer than any test.
const ttl = time.Hour

// A peer is another library's way to take the lock named "invoice".
type peer struct {
	key  string // in Redis
	lock func(t *testing.T, s *redistest.Server) (unlock func(), taken bool)
}

func lockRedsync(t *testing.T, s *redistest.Server) (unlock func(), taken bool) {
	m := redsync.New(goredis.NewPool(s.Client())).NewMutex("invoice", redsync.WithExpiry(ttl))
	err := m.TryLock()
	if _, ok := errors.AsType[*redsync.ErrTaken](err); ok {
		return nil, true
	}
	fatalIf(t, err)
	return func() {
		_, err := m.Unlock()
		fatalIf(t, err)
	}, false
}

func lockRedislock(t *testing.T, s *redistest.Server) (unlock func(), taken bool) {
	l, err := redislock.Obtain(t.Context(), s.Client(), "invoice", ttl, nil)
	if errors.Is(err, redislock.ErrNotObtained) {
		return nil, true
	}
	fatalIf(t, err)
	return func() { fatalIf(t, l.Release(t.Context())) }, false
}

func lockRueidislock(t *testing.T, s *redistest.Server) (unlock func(), taken bool) {
	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption: rueidis.ClientOption{InitAddress: []string{s.Addr}},
		KeyValidity:  ttl,
		KeyMajority:  1,
		TryNextAfter: redistest.HangTimeout,
	})
	fatalIf(t, err)
	t.Cleanup(locker.Close)
	_, cancel, err := locker.TryWithContext(t.Context(), "invoice")
	if errors.Is(err, rueidislock.ErrNotLocked) {
		return nil, true
	}
	fatalIf(t, err)
	return cancel, false
}

// lockNode mimics node-redis-warlock, or any other client that uses SET NX PX.
func lockNode(t *testing.T, s *redistest.Server) (unlock func(), taken bool) {
	set, err := s.Admin.SetNX(t.Context(), "invoice:lock", "an ID", ttl).Result()
	fatalIf(t, err)
	if !set {
		return nil, true
	}
	return func() { s.Do("DEL", "invoice:lock") }, false
}

// TestPeersExclude checks the key table in coming-from.md: each peer excludes a
// Mutex on that key, and vice versa.
func TestPeersExclude(t *testing.T) {
	for name, p := range map[string]peer{
		"redsync":            {"invoice", lockRedsync},
		"redislock":          {"invoice", lockRedislock},
		"rueidislock":        {"rueidislock:0:invoice", lockRueidislock},
		"node-redis-warlock": {"invoice:lock", lockNode},
	} {
		t.Run(name, func(t *testing.T) {
			s := redistest.Start(t)
			mu := warlock.NewMutex(s.Client(), p.key, ttl)
			unlock, taken := p.lock(t, s)
			if taken {
				t.Fatal("the peer cannot take a free lock")
			}
			tryLock(t, mu, false)
			unlock()
			redistest.Eventually(t, func() bool { return s.Get(p.key) == "" }, "the peer releases")
			tryLock(t, mu, true)
			if _, taken := p.lock(t, s); !taken {
				t.Error("the peer took a lock that a Mutex holds")
			}
			mu.Unlock()
			if _, taken := p.lock(t, s); taken {
				t.Error("the peer cannot take the lock after Unlock")
			}
		})
	}
}

func tryLock(t *testing.T, mu *warlock.Mutex, want bool) {
	t.Helper()
	if ok, err := mu.TryLockContext(t.Context()); ok != want || err != nil {
		t.Fatalf("TryLockContext: %v, %v, want %v", ok, err, want)
	}
}
