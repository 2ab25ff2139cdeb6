// Package lock is one lock in one process: the goroutines that want it, the
// request of the process to Redis, and what the process holds. It puts the
// packages protocol, send, wait and lease together.
//
// The process has the lock at most once, by a grant, and its goroutines hold it
// in turn, or read together. The station (station.go) has the rules: who is
// next, who asks Redis, and when the grant goes back. The other files carry out
// what it says:
//
//   - orders.go: an event reaches the station, and its orders are carried out.
//   - call.go: the calls that lock.
//   - await.go: a goroutine comes, waits, and leaves with the lock or an error.
//   - claim.go: the process asks Redis for the lock.
//   - grant.go: the process has the lock.
//   - hold.go: what a goroutine knows of its time with the lock.
//   - renew.go: the lease is renewed, and Redis says whether others wait.
//   - unlock.go: the calls that unlock.
//   - handoff.go: the next goroutine gets the lock, and a token.
//   - free.go: the lock goes back to Redis.
//   - orphan.go: an ID that was given up still has the lock in Redis.
//   - retain.go: the process keeps the lock while no goroutine uses it.
//   - wanted.go: a holder learns that it blocks a waiter.
//
// Two things are built from Locks that serve a single hold each:
//
//   - acquire.go: a lock by key, for one call.
//   - semaphore.go, gate*.go, permit.go: a semaphore, with a Lock for each permit.
//
// No mutex is held during a request to Redis.
package lock

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Mode is what a lock is held for.
type Mode = protocol.Mode

// The modes.
const (
	Write  = protocol.Write
	Read   = protocol.Read
	Permit = protocol.Permit // of a Semaphore
)

// The conditions that callers tell apart.
var (
	ErrNotHeld     = protocol.ErrNotHeld
	ErrUnavailable = protocol.ErrUnavailable
	ErrNotDurable  = protocol.ErrNotDurable
	ErrBadKey      = protocol.ErrBadKey
	ErrLeaseLost   = lease.ErrLost

	// ErrNotAcquired says that the tries are used up.
	ErrNotAcquired = errors.New("warlock: lock not acquired")
)

var errUnlocked = [...]error{
	Permit: fmt.Errorf("%w: release of a semaphore with no permit held; "+
		"the usual cause is a Release after an Acquire or TryAcquire that failed", ErrNotHeld),
	Write: fmt.Errorf("%w: unlock of an unlocked mutex; "+
		"the usual cause is an Unlock after a LockContext or TryLock that failed", ErrNotHeld),
	Read: fmt.Errorf("%w: read-unlock of a mutex that is not read-locked; "+
		"the usual cause is an RUnlock after an RLockContext or TryRLock that failed", ErrNotHeld),
}

// A Lock is one lock in this process. Init makes it usable. It must not be
// copied after that. Its methods may be called concurrently.
type Lock struct {
	site

	// hasGrant says whether the station had a grant when mu was last held. It
	// saves a goroutine that must ask Redis a look under mu.
	hasGrant atomic.Bool

	mu sync.Mutex // guards the following, and the grant and the claim of the station
	station
	news
	past     RetentionStats // of the lock, in order to retain it only where that pays
	turns    bool           // a goroutine has waited for another one: they take turns
	released chan struct{}  // closed when no release is under way any more; nil: nobody waits for that
	recalled *grant         // others want it: Observers are to be told when mu is free
	watcher  *Hold          // is notified when it blocks a waiter; nil: none has asked
	limit    int            // of the requests for a permit; 0: it makes none

	rests  func()  // called after each event of the background; nil: nobody retires the lock
	gate   *gate   // where the goroutines of a Semaphore wait; nil: they wait in the station
	permit *permit // of a Semaphore, for which this Lock was made; nil: it was not
}

// Init makes l the lock named key. It panics if an argument cannot be used.
func (l *Lock) Init(client redis.UniversalClient, key string, ttl time.Duration, o Options) {
	o.Instrument(ttl, client)
	o.complete(key)
	if err := checkClient(client, o.Prefix); err != nil {
		panic(err)
	}
	b, err := onServer(client, ttl, &o)
	if err != nil {
		panic(err)
	}
	l.init(b, key, ttl, o)
}

// checkClient returns an error if client cannot keep the lock named key.
func checkClient(client redis.UniversalClient, key string) error {
	if err := protocol.Check(client); err != nil {
		return fmt.Errorf("warlock: the client for key %s %w", protocol.Quote(key), err)
	}
	return nil
}

// InitQuorum is Init for a lock that the servers of clients keep by majority.
func (l *Lock) InitQuorum(clients []redis.UniversalClient, key string, ttl time.Duration, o Options) {
	o.Instrument(ttl, clients...)
	o.complete(key)
	l.init(onQuorum(clients, ttl, &o), key, ttl, o)
}

// init makes l the lock named key, which b keeps.
func (l *Lock) init(b backend, key string, ttl time.Duration, o Options) {
	s, err := b.open(key)
	if err == nil {
		err = CheckTTL(o.Prefix, ttl)
	}
	if err != nil {
		panic(err)
	}
	l.site = site{s, newTerms(b, ttl, o, new(silence))}
}

// InitFrom makes l the lock named key, on the terms of other. past is what the
// last lock of that key has left, if it is known. l calls rests when it may be
// time for Retire. InitFrom returns an error if key cannot be used.
func (l *Lock) InitFrom(other *Lock, key string, past RetentionStats, rests func()) error {
	server, err := other.open(key)
	l.site, l.past, l.rests = site{server, other.terms}, past, rests
	return err
}

// check panics if l is a zero value.
func (l *Lock) check() {
	if l.server == nil {
		panic("warlock: uninitialized lock: use NewMutex, NewRWMutex or NewSemaphore")
	}
}

// tidy says that the station may be at rest.
func (l *Lock) tidy() {
	if l.rests != nil {
		l.rests()
	}
}

// Retire reports whether the station is at rest, and returns what the next lock
// of that key should know. Then l is not used any more.
func (l *Lock) Retire() (past RetentionStats, retired bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.atRest() {
		return past, false
	}
	l.unwatchLocked()
	return l.past, true
}

// Lost reports whether the lease under which a goroutine writes has ended.
func (l *Lock) Lost() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.written() && l.grant.lease.Err() != nil
}

// Waiting returns how many goroutines wait in this process, apart from the one
// for which it asks Redis.
func (l *Lock) Waiting() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.claim != nil && len(l.line) > 0 {
		return len(l.line) - 1
	}
	return len(l.line)
}
