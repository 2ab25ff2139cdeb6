package locktest

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Retainer is a process that retains a lock.
type Retainer struct {
	Face
	T       *testing.T
	S       *redistest.Server
	Scripts *atomic.Int64 // that its client sends by itself
}

// NewRetainer returns a retainer whose lock is free. A lease may be idle for an
// hour, so only disuse or a recall ends it.
func NewRetainer(
	t *testing.T, s *redistest.Server, newFace NewFace, ttl time.Duration, opts ...warlock.Option,
) *Retainer {
	t.Helper()
	client := s.Client()
	opts = append([]warlock.Option{warlock.WithRetention(time.Hour)}, opts...)
	return &Retainer{newFace(client, ttl, opts...), t, s, redistest.CountScripts(client)}
}

// Asks returns how many requests f makes.
func (r *Retainer) Asks(f func()) int64 {
	before := r.Scripts.Load()
	f()
	return r.Scripts.Load() - before
}

// Use locks and unlocks.
func (r *Retainer) Use() {
	r.T.Helper()
	LockFace(r.T, r.Face)
	UnlockFace(r.T, r.Face)
}

// Retain lets the process retain the lock, and returns the ID of the idle lease.
func (r *Retainer) Retain() (id string) {
	r.T.Helper()
	redistest.Eventually(r.T, func() bool { return r.Asks(r.Use) == 0 }, "the lock is retained")
	id = r.Holder()
	if id == "" || r.Lease() != nil {
		r.T.Fatalf("the lock is not idle: %q in Redis, %v here", id, r.Lease())
	}
	return id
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

// WantGone fails the test unless the lock is free soon.
func (r *Retainer) WantGone(why string) {
	r.T.Helper()
	redistest.Eventually(r.T, func() bool { return r.S.Get(Key) == "" }, "the lock goes back: %s", why)
}

// Takings are the ways in which another process takes a lock.
var Takings = map[string]func(f Face) error{
	"LockContext":    func(f Face) error { return f.LockContext(context.Background()) },
	"TryLockContext": tryRetained,
}

// tryRetained tries a retained lock. A try waits for the holder for 25 to 50 ms,
// and a busy machine may need longer. So a try that has waited is made again.
func tryRetained(f Face) error {
	for range 5 {
		began := time.Now()
		if ok, err := f.TryLockContext(context.Background()); ok || err != nil {
			return err
		}
		if time.Since(began) < 20*time.Millisecond {
			break
		}
	}
	return errors.New("it is taken")
}

// RetainedMutex returns a Mutex that stays with its process.
func RetainedMutex(tb testing.TB, s *redistest.Server, opts ...warlock.Option) *warlock.Mutex {
	tb.Helper()
	client := s.Client()
	m := warlock.NewMutex(client, Key, Long, append(opts, warlock.WithRetention(time.Hour))...)
	scripts := redistest.CountScripts(client)
	lock, unlock := m.Lock, m.Unlock
	redistest.Eventually(tb, func() bool {
		before := scripts.Load()
		lock()
		unlock()
		return scripts.Load() == before
	}, "the lock stays")
	return m
}
