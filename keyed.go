package warlock

import (
	"context"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/keyed"
	"github.com/warlock-go/warlock/internal/lock"
)

// A Keyed is a set of locks, one for each ID. The lock for an ID behaves like a
// [Mutex] or [RWMutex] with the key prefix + id, and is the same lock in Redis.
// Concurrent requests are sent in pipelines.
//
// Create a Keyed with [NewKeyed]. It is safe for concurrent use and must not be
// copied.
//
// An ID may be any string of bytes, except as [ErrBadKey] says. Methods that cannot
// return that error panic with it. An ID uses memory in the process only while it
// is held or awaited. In Redis, its last fencing token takes about 150 bytes, for
// the TTL plus two minutes.
type Keyed struct {
	_         noCopy
	table     *keyed.Table
	waitLimit lock.WaitLimit
}

// NewKeyed returns a Keyed whose keys begin with prefix. The ttl and the options
// apply to each lock; see [NewMutex]. A prefix with a hash tag, such as
// "lock:{orders}:", puts all the locks on one node of a Cluster.
//
// NewKeyed panics if client or ttl is invalid for NewMutex, or if prefix is empty
// or too long.
func NewKeyed(
	client redis.UniversalClient, prefix string, ttl time.Duration, opts ...Option,
) *Keyed {
	o := newOptions(opts)
	return &Keyed{table: keyed.New(client, prefix, ttl, o), waitLimit: o.WaitLimit}
}

// NewQuorumKeyed returns a Keyed whose locks are held on a majority of
// independent servers. It panics in the same cases as [NewQuorumMutex] and
// [NewKeyed].
func NewQuorumKeyed(
	clients []redis.UniversalClient, prefix string, ttl time.Duration, opts ...Option,
) *Keyed {
	o := newOptions(opts)
	return &Keyed{table: keyed.NewQuorum(servers(clients), prefix, ttl, o), waitLimit: o.WaitLimit}
}

// WithMaxWait returns the same locks with another limit on the wait. See
// [Mutex.WithMaxWait].
func (k *Keyed) WithMaxWait(d time.Duration) *Keyed {
	return &Keyed{table: k.table, waitLimit: lock.NewWaitLimit(d)}
}

// Lock locks id. See [Mutex.Lock].
func (k *Keyed) Lock(id string) { k.table.Lock(id, lock.Write) }

// LockContext locks id, or returns an error. See [Mutex.LockContext].
func (k *Keyed) LockContext(ctx context.Context, id string) error {
	return k.table.LockContext(ctx, id, lock.Write, k.waitLimit)
}

// TryLock tries to lock id. See [Mutex.TryLock].
func (k *Keyed) TryLock(id string) bool { return k.table.TryLock(id, lock.Write, k.waitLimit) }

// TryLockContext is like TryLock but returns errors. See [Mutex.TryLockContext].
func (k *Keyed) TryLockContext(ctx context.Context, id string) (bool, error) {
	return k.table.TryLockContext(ctx, id, lock.Write, k.waitLimit)
}

// Unlock unlocks id. It panics if id is not locked. See [Mutex.Unlock].
func (k *Keyed) Unlock(id string) { k.table.Unlock(id, lock.Write) }

// UnlockContext is like Unlock but returns errors. See [Mutex.UnlockContext].
func (k *Keyed) UnlockContext(ctx context.Context, id string) error {
	return k.table.UnlockContext(ctx, id, lock.Write)
}

// Do calls fn with id locked. See [Mutex.Do].
func (k *Keyed) Do(ctx context.Context, id string, fn func(context.Context) error) error {
	return k.table.Do(ctx, id, lock.Write, k.waitLimit, fn)
}

// TryDo is like Do but does not wait for the lock, and reports whether fn ran.
// See [Mutex.TryDo].
func (k *Keyed) TryDo(
	ctx context.Context, id string, fn func(context.Context) error,
) (bool, error) {
	return k.table.TryDo(ctx, id, lock.Write, k.waitLimit, fn)
}

// RDo calls fn with id locked for reading. See [RWMutex.RDo].
func (k *Keyed) RDo(ctx context.Context, id string, fn func(context.Context) error) error {
	return k.table.Do(ctx, id, lock.Read, k.waitLimit, fn)
}

// DoAll locks ids as [Keyed.LockAll] does, calls fn, and unlocks them. It behaves
// like [Mutex.Do], and cancels fn's context if any of the leases is lost. fn gets
// each ID's lease from [Keyed.Lease], and must hold all of ids when it returns.
func (k *Keyed) DoAll(ctx context.Context, ids []string, fn func(context.Context) error) error {
	return k.table.DoAll(ctx, ids, k.waitLimit, fn)
}

// Lease returns the lease on id, or nil if id is not locked. See [Mutex.Lease].
func (k *Keyed) Lease(id string) *Lease { return (*Lease)(k.table.Held(id, lock.Write)) }

// Locker returns a [sync.Locker] that locks and unlocks id.
func (k *Keyed) Locker(id string) sync.Locker {
	return &locker{func() { k.Lock(id) }, func() { k.Unlock(id) }}
}

// RLock locks id for reading. See [RWMutex.RLock].
func (k *Keyed) RLock(id string) { k.table.Lock(id, lock.Read) }

// RLockContext locks id for reading, or returns an error. See
// [RWMutex.RLockContext].
func (k *Keyed) RLockContext(ctx context.Context, id string) error {
	return k.table.LockContext(ctx, id, lock.Read, k.waitLimit)
}

// TryRLock tries to lock id for reading. See [RWMutex.TryRLock].
func (k *Keyed) TryRLock(id string) bool { return k.table.TryLock(id, lock.Read, k.waitLimit) }

// TryRLockContext is like TryRLock but returns errors. See
// [Mutex.TryLockContext].
func (k *Keyed) TryRLockContext(ctx context.Context, id string) (bool, error) {
	return k.table.TryLockContext(ctx, id, lock.Read, k.waitLimit)
}

// RUnlock undoes a single RLock of id. It panics if id is not locked for
// reading. See [RWMutex.RUnlock].
func (k *Keyed) RUnlock(id string) { k.table.Unlock(id, lock.Read) }

// RUnlockContext is like RUnlock but returns errors. See
// [RWMutex.RUnlockContext].
func (k *Keyed) RUnlockContext(ctx context.Context, id string) error {
	return k.table.UnlockContext(ctx, id, lock.Read)
}

// RLease returns the readers' lease on id, or nil if id is not locked for
// reading. See [RWMutex.RLease].
func (k *Keyed) RLease(id string) *Lease { return (*Lease)(k.table.Held(id, lock.Read)) }

// RLocker returns a [sync.Locker] that locks and unlocks id for reading.
func (k *Keyed) RLocker(id string) sync.Locker {
	return &locker{func() { k.RLock(id) }, func() { k.RUnlock(id) }}
}

// Yield releases every lock of k that is unlocked but retained, and returns the
// errors joined. See [Mutex.Yield].
func (k *Keyed) Yield(ctx context.Context) error { return k.table.Yield(ctx) }

// Len returns the number of IDs that are held or awaited through k, including
// those with a background request still in flight.
func (k *Keyed) Len() int { return k.table.Len() }
