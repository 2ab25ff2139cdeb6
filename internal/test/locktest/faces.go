package locktest

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Many tests do the same with each type of lock, for readers and for writers.

// A Locker is one lock as a test uses it: a Mutex, or one side of an RWMutex or
// of an id of a Keyed.
type Locker struct {
	Lock           func()
	LockContext    func(ctx context.Context) error
	TryLock        func() bool
	TryLockContext func(ctx context.Context) (bool, error)
	Unlock         func()
	UnlockContext  func(ctx context.Context) error
	Lease          func() *warlock.Lease
	Yield          func(ctx context.Context) error // of all locks of a Keyed

	Do func(ctx context.Context, fn func(context.Context) error) error

	// TryDo is nil for a side that reads.
	TryDo func(ctx context.Context, fn func(context.Context) error) (bool, error)

	Process Process // to which the lock belongs
}

// Exists reports whether the type of lock has that side.
func (f Locker) Exists() bool { return f.Lock != nil }

// AssertUnused fails the test if f's process keeps the id of f.
func (f Locker) AssertUnused(t testing.TB) {
	t.Helper()
	f.Process.AssertUnused(t)
}

// A Process stands for a process that has locks of one type, with one client.
type Process struct {
	// lock returns both sides of the lock of an id, whose key is prefix+id. A
	// Mutex has no side that reads.
	Lock func(id string) (writes, reads Locker)

	// inUse returns how many ids the process keeps.
	InUse func() int
}

// AssertUnused fails the test if p keeps an id once its background requests are done. In
// a bubble they may take no time.
func (p Process) AssertUnused(t testing.TB) {
	t.Helper()
	redistest.Eventually(t, func() bool { return p.InUse() == 0 }, "no id is in use")
}

// A Kind makes a process whose locks have one type.
type Kind func(redis.UniversalClient, time.Duration, ...warlock.Option) Process

// Kinds has each type of lock by its name.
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

// WriteLocker returns the face of m that writes.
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

// ReadLocker returns the face of rw that reads.
func ReadLocker(rw *warlock.RWMutex) Locker {
	return Locker{
		rw.RLock, rw.RLockContext, rw.TryRLock, rw.TryRLockContext, rw.RUnlock, rw.RUnlockContext,
		rw.RLease, rw.Yield, rw.RDo, nil, Process{},
	}
}

// KeyedWriteLocker returns the face of an id of k that writes.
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

// KeyedReadLocker returns the face of an id of k that reads.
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

// A NewLocker makes a face on key with a client.
type NewLocker func(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Locker

// Lockers has each face of each type by its name.
var Lockers = map[string]NewLocker{
	"Mutex":          Kinds["Mutex"].WriteLocker,
	"RWMutex writes": Kinds["RWMutex"].WriteLocker,
	"RWMutex reads":  Kinds["RWMutex"].reads,
	"Keyed writes":   Kinds["Keyed"].WriteLocker,
	"Keyed reads":    Kinds["Keyed"].reads,
}

func (k Kind) WriteLocker(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Locker {
	p := k(client, ttl, opts...)
	f, _ := p.Lock(ID)
	f.Process = p
	return f
}

func (k Kind) reads(client redis.UniversalClient, ttl time.Duration, opts ...warlock.Option) Locker {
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

// MustUnlock unlocks f, which holds its lease.
func MustUnlock(t testing.TB, f Locker) {
	t.Helper()
	if err := f.UnlockContext(Context(t)); err != nil {
		t.Fatalf("unlock: %v", err)
	}
}

// UnlockPanicText returns what Unlock of a face that is not locked says.
func (f Locker) UnlockPanicText() string {
	if f.IsReader() {
		return "not read-locked"
	}
	return "unlocked mutex"
}

// IsReader reports whether f is a side that reads.
func (f Locker) IsReader() bool { return f.TryDo == nil }
