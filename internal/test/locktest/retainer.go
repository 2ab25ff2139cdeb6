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
	Scripts *atomic.Int64 // that its client sends by itself
}

// NewRetainer returns a retainer whose lock is free. A lease may be idle for an
// hour, so only disuse or a recall ends it.
func NewRetainer(
	t *testing.T, s *redistest.Server, newFace NewLocker, ttl time.Duration, opts ...warlock.Option,
) *Retainer {
	t.Helper()
	client := s.Client()
	opts = append([]warlock.Option{warlock.WithRetention(time.Hour)}, opts...)
	return &Retainer{newFace(client, ttl, opts...), t, s, redistest.CountScripts(client)}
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

// retain calls use until that runs no script. In a bubble it must be the third call:
// the first opens the mailbox, and the second gets a lease that may become idle.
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

// Holder returns the ID under the key, or of a reader.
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
	redistest.Eventually(r.T, func() bool { return r.S.Get(Key) == "" }, "the lock goes back: %s", why)
}

// AcquireMethods are the ways in which another process takes a lock.
var AcquireMethods = map[string]func(f Locker) error{
	"LockContext":    func(f Locker) error { return f.LockContext(context.Background()) },
	"TryLockContext": tryRetained,
}

// tryRetained makes one attempt. That waits 50 ms for the holder, so it needs a bubble.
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
