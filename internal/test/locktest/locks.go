package locktest

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// NewKeyed returns a Keyed with its own client, like a separate process.
func NewKeyed(s *redistest.Server, ttl time.Duration, opts ...warlock.Option) *warlock.Keyed {
	return warlock.NewKeyed(s.Client(), Prefix, ttl, opts...)
}

// AssertUnused fails the test if k still tracks an ID.
func AssertUnused(t testing.TB, k *warlock.Keyed) {
	t.Helper()
	Process{InUse: k.Len}.AssertUnused(t)
}

// NewRW returns an RWMutex on Key with its own client, like a separate process.
func NewRW(s *redistest.Server, ttl time.Duration, opts ...warlock.Option) *warlock.RWMutex {
	return warlock.NewRWMutex(s.Client(), Key, ttl, opts...)
}

// RLock locks rw for reading and returns the lease.
func RLock(t testing.TB, rw *warlock.RWMutex) *warlock.Lease {
	t.Helper()
	if err := rw.RLockContext(Context(t)); err != nil {
		t.Fatalf("rlock: %v", err)
	}
	return rw.RLease()
}

// RUnlock undoes RLock.
func RUnlock(t testing.TB, rw *warlock.RWMutex) {
	t.Helper()
	if err := rw.RUnlockContext(Context(t)); err != nil {
		t.Fatalf("runlock: %v", err)
	}
}

// WLock locks rw for writing and returns the lease.
func WLock(t testing.TB, rw *warlock.RWMutex) *warlock.Lease {
	t.Helper()
	if err := rw.LockContext(Context(t)); err != nil {
		t.Fatalf("lock: %v", err)
	}
	return rw.Lease()
}

// ReaderCount returns the number of read leases on Key in Redis.
func ReaderCount(s *redistest.Server) int64 {
	if s.Get(Key) != Shared {
		return 0
	}
	n, _ := s.Do("ZCARD", Readers).(int64)
	return n
}

// CountingMutex returns a Mutex on a fake clock, and a count of the scripts it runs.
func CountingMutex(
	s *redistest.Server, opts ...warlock.Option,
) (*warlock.Mutex, *clockwork.FakeClock, *atomic.Int64) {
	client, clock := s.Client(), clockwork.NewFakeClock()
	count := redistest.CountScripts(client)
	m := warlock.NewMutex(client, Key, LongTTL, append(opts, warlock.WithClock(clock))...)
	return m, clock, count
}

// CountTrips counts client's round trips from now on.
func CountTrips(client *redis.Client) *atomic.Int64 {
	trips := new(atomic.Int64)
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			trips.Add(1)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			trips.Add(1)
			return next(ctx, cmds)
		},
	})
	return trips
}
