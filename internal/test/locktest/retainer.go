package locktest

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Retainer is a process that retains a lock.
type Retainer struct {
	Locker
	T       *testing.T
	S       *redistest.Server
	Scripts *atomic.Int64 // see redistest.CountScripts
}

// NewRetainer returns a Retainer whose lock is free. Its retention time is an
// hour, so only disuse or a recall releases an idle lease.
func NewRetainer(
	t *testing.T, s *redistest.Server, newLocker NewLocker,
	ttl time.Duration, opts ...warlock.Option,
) *Retainer {
	t.Helper()
	client := s.Client()
	opts = append([]warlock.Option{warlock.WithRetention(time.Hour)}, opts...)
	return &Retainer{newLocker(client, ttl, opts...), t, s, redistest.CountScripts(client)}
}

// CountRequests returns how many requests f makes.
func (r *Retainer) CountRequests(f func()) int64 {
	before := r.Scripts.Load()
	f()
	return r.Scripts.Load() - before
}

// Use locks and unlocks.
func (r *Retainer) Use() {
	r.T.Helper()
	MustLock(r.T, r.Locker)
	MustUnlock(r.T, r.Locker)
}

// Retain uses the lock until the process retains it, and returns the ID of the idle
// lease. In a bubble the lock must not be cooling down after a recall.
func (r *Retainer) Retain() (id string) {
	r.T.Helper()
	retain(r.T, r.Use, r.Scripts)
	id = r.Holder()
	if id == "" || r.Lease() != nil {
		r.T.Fatalf("the lock is not idle: %q in Redis, %v here", id, r.Lease())
	}
	return id
}

// retain calls use until a call runs no script. In a bubble that must be the third:
// the first activates the subscriber, and the second gets a retainable lease.
func retain(tb testing.TB, use func(), scripts *atomic.Int64) {
	tb.Helper()
	if redistest.InVirtualTime() {
		for range 2 {
			use()
			synctest.Wait()
		}
	}
	redistest.Eventually(tb, func() bool {
		before := scripts.Load()
		use()
		return scripts.Load() == before
	}, "the lock is retained")
}

// Holder returns the ID that holds Key, or the first reader's ID.
func (r *Retainer) Holder() string {
	id := r.S.Get(Key)
	if id == "warlock:readers" {
		ids, _ := r.S.Do("ZRANGE", Readers, 0, 0).([]any)
		if len(ids) > 0 {
			id, _ = ids[0].(string)
		}
	}
	return id
}

// AssertReleased fails the test unless the lock is free. In a bubble no time may pass.
func (r *Retainer) AssertReleased(why string) {
	r.T.Helper()
	redistest.Eventually(r.T, func() bool { return r.S.Get(Key) == "" },
		"the lock is released: %s", why)
}

// AcquireMethods lists the ways in which another process can acquire a lock.
var AcquireMethods = map[string]func(f Locker) error{
	"LockContext":    func(f Locker) error { return f.LockContext(context.Background()) },
	"TryLockContext": tryRetained,
}

// tryRetained makes one attempt. It allows the holder only 50 ms, so it needs a bubble.
func tryRetained(f Locker) error {
	if ok, err := f.TryLockContext(context.Background()); ok || err != nil {
		return err
	}
	return errors.New("the lock is busy")
}

// RetainedMutex returns a Mutex whose lease is idle.
func RetainedMutex(tb testing.TB, s *redistest.Server, opts ...warlock.Option) *warlock.Mutex {
	tb.Helper()
	client := s.Client()
	m := warlock.NewMutex(client, Key, LongTTL, append(opts, warlock.WithRetention(time.Hour))...)
	lock, unlock := m.Lock, m.Unlock
	retain(tb, func() { lock(); unlock() }, redistest.CountScripts(client))
	return m
}
