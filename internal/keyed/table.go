// Package keyed is many locks by id, on top of package lock. A Table
// (table.go) has a lock for each id in use. group.go locks several ids at once.
// idle.go bounds the leases that no goroutine uses, and pasts.go what is
// remembered of ids that are not in use.
package keyed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Table has a Lock for each id in use, and sends their requests together.
// Init makes it usable. It must not be copied after that. Its methods may be
// called concurrently. Those that Lock has too do the same for the lock of an
// id.
type Table struct {
	opts  lock.Options
	ttl   time.Duration
	model lock.Lock // on whose terms the others are made; it is never locked

	mu      sync.Mutex                  // guards the following; never held during a request to Redis
	entries map[string]*entry           // of the ids in use
	peak    int                         // the map keeps room for as many entries: the most that it has had
	pasts   *pasts[lock.RetentionStats] // of ids that are not in use; nil: nothing is retained
}

// An entry is the lock of one id, for as long as a call uses it, or the process has
// something of it.
type entry struct {
	lock.Lock
	calls int // that are under way; the Table's mu guards it
}

// maxID is the longest id, in bytes.
const maxID = 64 << 10

// A Go map never shrinks: after 100 000 ids it kept 35 bytes for each of them
// (TestMemoryAfterAPeak). So the entries move to a new map when few of them are
// left after a peak. A move costs little, since it copies at most 1 of 64
// entries.
const (
	smallPeak = 1024 // a map that never had more entries stays
	peakShare = 64   // the entries move when fewer than 1 of so many is left
)

// Init makes t a table of locks whose keys begin with prefix. It panics if an
// argument cannot be used.
func (t *Table) Init(client redis.UniversalClient, prefix string, ttl time.Duration, o lock.Options) {
	o.Instrument(ttl, client)
	t.init(prefix, ttl, o)
	t.model.Init(client, prefix+"0", ttl, t.opts)
}

// InitQuorum is Init for locks that the servers of clients keep by majority.
func (t *Table) InitQuorum(
	clients []redis.UniversalClient, prefix string, ttl time.Duration, o lock.Options,
) {
	o.Instrument(ttl, clients...)
	t.init(prefix, ttl, o)
	t.model.InitQuorum(clients, prefix+"0", ttl, t.opts)
}

// init prepares t for its model.
func (t *Table) init(prefix string, ttl time.Duration, o lock.Options) {
	if prefix == "" {
		panic(fmt.Errorf(`%w: the prefix is empty: name what is to be locked, such as "invoice:"`, lock.ErrBadKey))
	}
	if o.Name == "" {
		o.Name = prefix
	}
	o.Prefix = prefix
	o.EnableBatching(ttl)
	t.opts, t.ttl, t.entries = o, ttl, make(map[string]*entry)
	if o.Retention > 0 {
		t.pasts = newPasts[lock.RetentionStats]()
	}
}

// Lock waits for the lock of id.
func (t *Table) Lock(id string, mode lock.Mode) {
	err := t.with(id, func(l *lock.Lock) error { l.Lock(mode); return nil })
	if err != nil {
		panic(err)
	}
}

// LockContext waits until ctx ends, or until the tries are used up.
func (t *Table) LockContext(ctx context.Context, id string, mode lock.Mode) error {
	return t.with(id, func(l *lock.Lock) error { return l.LockContext(ctx, mode) })
}

// TryLock tries once. It panics if id cannot be used, and logs any other error.
func (t *Table) TryLock(id string, mode lock.Mode) (locked bool) {
	err := t.with(id, func(l *lock.Lock) error { locked = l.TryLock(mode); return nil })
	if err != nil {
		panic(err)
	}
	return locked
}

// TryLockContext tries once.
func (t *Table) TryLockContext(ctx context.Context, id string, mode lock.Mode) (locked bool, err error) {
	err = t.with(id, func(l *lock.Lock) (err error) {
		locked, err = l.TryLockContext(ctx, mode)
		return err
	})
	return locked, err
}

// Unlock panics if id is not locked, and logs any other error.
func (t *Table) Unlock(id string, mode lock.Mode) {
	err := t.unlock(id, func(l *lock.Lock) error { l.Unlock(mode); return nil })
	if err != nil {
		panic(err)
	}
}

// UnlockContext ends a hold of id, as that of Lock does.
func (t *Table) UnlockContext(ctx context.Context, id string, mode lock.Mode) error {
	return t.unlock(id, func(l *lock.Lock) error { return l.UnlockContext(ctx, mode) })
}

// unlock has f unlock id. An id that cannot be used is not locked.
func (t *Table) unlock(id string, f func(*lock.Lock) error) error {
	err := t.with(id, f)
	if errors.Is(err, lock.ErrBadKey) {
		return fmt.Errorf("%w (%w)", err, lock.ErrNotHeld)
	}
	return err
}

// Do locks id, runs fn, and unlocks id.
func (t *Table) Do(ctx context.Context, id string, mode lock.Mode, fn func(context.Context) error) error {
	return t.with(id, func(l *lock.Lock) error { return l.Do(ctx, mode, fn) })
}

// TryDo is Do with one try. It reports whether fn ran.
func (t *Table) TryDo(
	ctx context.Context, id string, mode lock.Mode, fn func(context.Context) error,
) (ran bool, err error) {
	err = t.with(id, func(l *lock.Lock) (err error) {
		ran, err = l.TryDo(ctx, mode, fn)
		return err
	})
	return ran, err
}

// Held returns the hold under which id is locked, or nil.
func (t *Table) Held(id string, mode lock.Mode) *lock.Hold {
	if e := t.lookUp(id); e != nil {
		return e.Held(mode)
	}
	return nil
}

// Waiting returns how many goroutines wait for their turn at id.
func (t *Table) Waiting(id string) int {
	if e := t.lookUp(id); e != nil {
		return e.Waiting()
	}
	return 0
}

// Len returns how many ids are in use, apart from those whose leases are idle.
func (t *Table) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.entries) - t.model.IdleCount()
}

// with has f use the lock of id, and returns its error. It returns an ErrBadKey,
// and does not call f, if id cannot be used.
func (t *Table) with(id string, f func(*lock.Lock) error) error {
	e, err := t.use(id)
	if err != nil {
		return err
	}
	defer t.leave(id, e)
	return f(&e.Lock)
}

// open makes l the lock with that key. It returns an error if there can be none.
func (t *Table) open(l *lock.Lock, key string, past lock.RetentionStats, rests func()) error {
	switch id := key[len(t.opts.Prefix):]; {
	case id == "":
		return fmt.Errorf("%w: empty id for the prefix %s",
			lock.ErrBadKey, protocol.Quote(t.opts.Prefix))
	case len(id) > maxID:
		return fmt.Errorf("%w: the id %s is longer than 64 KiB: use a hash of it",
			lock.ErrBadKey, protocol.Quote(id))
	}
	return l.InitFrom(&t.model, key, past, rests)
}

// check panics if t is a zero value.
func (t *Table) check() {
	if t.entries == nil {
		panic("warlock: uninitialized Keyed: use NewKeyed")
	}
}

// use returns the entry of id, counted once more.
func (t *Table) use(id string) (*entry, error) {
	t.check()
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entries[id]
	if e == nil {
		var err error
		if e, err = t.addLocked(id); err != nil {
			return nil, err
		}
	}
	e.calls++
	t.peak = max(t.peak, len(t.entries))
	return e, nil
}

// addLocked adds an entry for id.
func (t *Table) addLocked(id string) (*entry, error) {
	key := t.opts.Prefix + id
	id = key[len(t.opts.Prefix):] // the entry keeps one copy of it
	var past lock.RetentionStats
	if t.pasts != nil {
		past = t.pasts.of(id)
	}
	e := new(entry)
	if err := t.open(&e.Lock, key, past, func() { t.tidy(id, e) }); err != nil {
		return nil, err
	}
	t.entries[id] = e
	return e, nil
}

// leave counts one call less that uses the entry of id.
func (t *Table) leave(id string, e *entry) {
	defer t.limitIdle()
	t.mu.Lock()
	defer t.mu.Unlock()
	e.calls--
	t.tidyLocked(id, e)
}

// tidy drops the entry of id if nothing uses it.
func (t *Table) tidy(id string, e *entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tidyLocked(id, e)
}

func (t *Table) tidyLocked(id string, e *entry) {
	if e.calls > 0 || t.entries[id] != e {
		return
	}
	past, retired := e.Retire()
	if !retired {
		return
	}
	if t.pasts != nil {
		t.pasts.keep(id, past)
	}
	delete(t.entries, id)
	if t.peak > smallPeak && len(t.entries) < t.peak/peakShare {
		t.shrinkLocked()
	}
}

// shrinkLocked moves the entries to a map that has room for no more than these.
func (t *Table) shrinkLocked() {
	t.peak = len(t.entries)
	entries := make(map[string]*entry, t.peak)
	maps.Copy(entries, t.entries)
	t.entries = entries
}

// lookUp returns the entry of id, or nil if it is not in use.
func (t *Table) lookUp(id string) *entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.entries[id]
}

// logReleaseError logs that op failed to release id.
func (t *Table) logReleaseError(id, op string, err error) {
	t.model.LogReleaseError(t.opts.Prefix+id, op, err)
}
