package locktest

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Locker lets one test cover every lock type. It wraps a Mutex, or the read
// or write side of an RWMutex or of one ID of a Keyed.
type Locker struct {
	Lock           func()
	LockContext    func(ctx context.Context) error
	TryLock        func() bool
	TryLockContext func(ctx context.Context) (bool, error)
	Unlock         func()
	UnlockContext  func(ctx context.Context) error
	Lease          func() *warlock.Lease
	Yield          func(ctx context.Context) error // for a Keyed, yields all IDs

	Do func(ctx context.Context, fn func(context.Context) error) error

	// TryDo is nil for a read side.
	TryDo func(ctx context.Context, fn func(context.Context) error) (bool, error)

	Process Process // the lock's owner
}

// Exists reports whether f is usable. It is false for the read side of a Mutex.
func (f Locker) Exists() bool { return f.Lock != nil }

// AssertUnused calls AssertUnused on f's Process.
func (f Locker) AssertUnused(t testing.TB) {
	t.Helper()
	f.Process.AssertUnused(t)
}

// A Process simulates a process with one client and locks of one type.
type Process struct {
	// Lock returns both sides of the lock with the key Prefix+id.
	Lock func(id string) (writes, reads Locker)

	// InUse returns how many IDs the process is tracking.
	InUse func() int
}

// AssertUnused fails the test if p still tracks an ID after its background
// requests finish. In a bubble no time may pass.
func (p Process) AssertUnused(t testing.TB) {
	t.Helper()
	redistest.Eventually(t, func() bool { return p.InUse() == 0 }, "no id is in use")
}

// A Kind creates a Process for one lock type.
type Kind func(redis.UniversalClient, time.Duration, ...warlock.Option) Process

// Kinds lists every lock type by name.
var Kinds = map[string]Kind{
	"Mutex": func(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Process {
		return Process{func(id string) (writes, reads Locker) {
			return WriteLocker(warlock.NewMutex(client, Prefix+id, ttl, opts...)), Locker{}
		}, func() int { return 0 }}
	},
	"RWMutex": func(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Process {
		return Process{func(id string) (writes, reads Locker) {
			rw := warlock.NewRWMutex(client, Prefix+id, ttl, opts...)
			return WriteLocker(rw), ReadLocker(rw)
		}, func() int { return 0 }}
	},
	"Keyed": func(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Process {
		k := warlock.NewKeyed(client, Prefix, ttl, opts...)
		return Process{func(id string) (writes, reads Locker) {
			return KeyedWriteLocker(k, id), KeyedReadLocker(k, id)
		}, k.Len}
	},
}

// WriteLocker returns a Locker for the write side of m.
func WriteLocker(m interface {
	Lock()
	LockContext(ctx context.Context) error
	TryLock() bool
	TryLockContext(ctx context.Context) (bool, error)
	Unlock()
	UnlockContext(ctx context.Context) error
	Lease() *warlock.Lease
	Yield(ctx context.Context) error
	Do(ctx context.Context, fn func(context.Context) error) error
	TryDo(ctx context.Context, fn func(context.Context) error) (bool, error)
}) Locker {
	return Locker{
		m.Lock, m.LockContext, m.TryLock, m.TryLockContext, m.Unlock, m.UnlockContext, m.Lease,
		m.Yield, m.Do, m.TryDo, Process{},
	}
}

// ReadLocker returns a Locker for the read side of rw.
func ReadLocker(rw *warlock.RWMutex) Locker {
	return Locker{
		rw.RLock, rw.RLockContext, rw.TryRLock, rw.TryRLockContext, rw.RUnlock, rw.RUnlockContext,
		rw.RLease, rw.Yield, rw.RDo, nil, Process{},
	}
}

// KeyedWriteLocker returns a Locker for the write side of id.
func KeyedWriteLocker(k *warlock.Keyed, id string) Locker {
	return Locker{
		func() { k.Lock(id) },
		func(ctx context.Context) error { return k.LockContext(ctx, id) },
		func() bool { return k.TryLock(id) },
		func(ctx context.Context) (bool, error) { return k.TryLockContext(ctx, id) },
		func() { k.Unlock(id) },
		func(ctx context.Context) error { return k.UnlockContext(ctx, id) },
		func() *warlock.Lease { return k.Lease(id) },
		k.Yield,
		func(ctx context.Context, fn func(context.Context) error) error {
			return k.Do(ctx, id, fn)
		},
		func(ctx context.Context, fn func(context.Context) error) (bool, error) {
			return k.TryDo(ctx, id, fn)
		},
		Process{},
	}
}

// KeyedReadLocker returns a Locker for the read side of id.
func KeyedReadLocker(k *warlock.Keyed, id string) Locker {
	return Locker{
		func() { k.RLock(id) },
		func(ctx context.Context) error { return k.RLockContext(ctx, id) },
		func() bool { return k.TryRLock(id) },
		func(ctx context.Context) (bool, error) { return k.TryRLockContext(ctx, id) },
		func() { k.RUnlock(id) },
		func(ctx context.Context) error { return k.RUnlockContext(ctx, id) },
		func() *warlock.Lease { return k.RLease(id) },
		k.Yield,
		func(ctx context.Context, fn func(context.Context) error) error {
			return k.RDo(ctx, id, fn)
		},
		nil,
		Process{},
	}
}

// A NewLocker creates a Locker for Key.
type NewLocker func(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Locker

// Lockers lists each side of every lock type by name.
var Lockers = map[string]NewLocker{
	"Mutex":          Kinds["Mutex"].WriteLocker,
	"RWMutex writes": Kinds["RWMutex"].WriteLocker,
	"RWMutex reads":  Kinds["RWMutex"].readLocker,
	"Keyed writes":   Kinds["Keyed"].WriteLocker,
	"Keyed reads":    Kinds["Keyed"].readLocker,
}

func (k Kind) WriteLocker(
	client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option,
) Locker {
	p := k(client, ttl, opts...)
	f, _ := p.Lock(ID)
	f.Process = p
	return f
}

func (k Kind) readLocker(
	client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option,
) Locker {
	p := k(client, ttl, opts...)
	_, f := p.Lock(ID)
	f.Process = p
	return f
}

// MustLock locks f and returns the lease.
func MustLock(t testing.TB, f Locker) *warlock.Lease {
	t.Helper()
	if err := f.LockContext(Context(t)); err != nil {
		t.Fatalf("lock: %v", err)
	}
	return f.Lease()
}

// MustUnlock unlocks f and fails the test on any error.
func MustUnlock(t testing.TB, f Locker) {
	t.Helper()
	if err := f.UnlockContext(Context(t)); err != nil {
		t.Fatalf("unlock: %v", err)
	}
}

// UnlockPanicText returns part of the message that Unlock panics with if f is
// not locked.
func (f Locker) UnlockPanicText() string {
	if f.IsReader() {
		return "not read-locked"
	}
	return "unlocked mutex"
}

// IsReader reports whether f is a read side.
func (f Locker) IsReader() bool { return f.TryDo == nil }
