// Package lock is the engine behind Mutex, RWMutex, Keyed, Semaphore and
// Acquire. A Lock manages one key in one process.
//
// A Lock holds its key at most once. That is its grant. Goroutines wait in a
// local FIFO queue, and use the grant one after another, or together if they
// read. On behalf of the first of them, the Lock has at most one pending
// acquisition, and so one position in the Redis queue. Comments say "the
// process" for one Lock: two Locks on a key compete through Redis either way.
//
// Start with three functions:
//
//   - [Lock.acquire] is the path of a call that locks. Lock and its variants
//     reach it through Lock.call, which tries a fast path first.
//   - [Lock.release] is the path of a call that unlocks.
//   - [state.advance] has the rules for who is next and what is sent to Redis.
//
// Every event, such as a call, a reply, a notification or a timer, is passed to
// the state machine under Lock.mu. It returns actions, which actions.go
// performs. No mutex is held during a request to Redis.
//
// Acquire (bykey.go) creates a Lock for each call, and a Semaphore (gate.go)
// one for each permit.
package lock

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Mode is the kind of access that a holder has.
type Mode = protocol.Mode

// The modes.
const (
	Write  = protocol.Write
	Read   = protocol.Read
	Permit = protocol.Permit
)

// The sentinel errors, which package warlock exports and documents.
var (
	ErrNotHeld     = protocol.ErrNotHeld
	ErrUnavailable = protocol.ErrUnavailable
	ErrNotDurable  = protocol.ErrNotDurable
	ErrBadKey      = protocol.ErrBadKey
	ErrLeaseLost   = lease.ErrLost
	ErrNotAcquired = errors.New("warlock: lock not acquired")
)

// A Lock is one lock key in this process. It must be initialized by one of the
// Init methods, and not copied after first use. It is safe for concurrent use.
type Lock struct {
	// These do not change after initialization.
	cfg        *config
	backend    backend
	log        logger
	observers  observers
	afterEvent func()  // if not nil, called after each background event, so the owner can Retire
	gate       *gate   // if not nil, goroutines wait here instead of in state
	permit     *permit // the Semaphore permit that this Lock acquires, if any

	// hasGrant mirrors state.grant != nil, so the fast path can give up without mu.
	hasGrant atomic.Bool

	mu          sync.Mutex // guards the following, and all waiters and grants in state
	state       state
	last        lastResult
	retainer    retainer
	watchdog    watchdog
	hadHandOffs bool          // a goroutine has waited for another, so reserve tokens
	released    chan struct{} // if not nil, closed when no release is in flight any more
	watcher     *Hold         // the hold to notify when it blocks a waiter (Wanted), or nil
	limit       int           // the limit sent with requests for a permit, or 0
}

// Init initializes l as the lock on key. It panics on an invalid argument.
func (l *Lock) Init(client redis.UniversalClient, key string, ttl time.Duration, o Options) {
	o.ApplyInstruments(ttl, client)
	o.setDefaults(key)
	if err := checkClient(client, o.Prefix); err != nil {
		panic(err)
	}
	cfg, err := serverConfig(client, ttl, o, new(outageMonitor))
	if err != nil {
		panic(err)
	}
	l.mustOpen(cfg, key, ttl)
}

// InitQuorum is Init for a lock that is held on a majority of the servers.
func (l *Lock) InitQuorum(
	clients []redis.UniversalClient, key string, ttl time.Duration, o Options,
) {
	o.ApplyInstruments(ttl, clients...)
	o.setDefaults(key)
	l.mustOpen(quorumConfig(clients, ttl, o), key, ttl)
}

// InitFrom initializes l as the lock on key, with the configuration of other.
// stats is what Retire returned for the previous Lock on key, if known. l calls
// afterEvent whenever Retire may succeed. InitFrom fails if key is invalid.
func (l *Lock) InitFrom(other *Lock, key string, stats RetentionStats, afterEvent func()) error {
	l.retainer.stats, l.afterEvent = stats, afterEvent
	return l.open(other.cfg, key)
}

func (l *Lock) mustOpen(cfg *config, key string, ttl time.Duration) {
	err := l.open(cfg, key)
	if err == nil {
		err = CheckTTL(cfg.Prefix, ttl)
	}
	if err != nil {
		panic(err)
	}
}

func (l *Lock) open(cfg *config, key string) error {
	b, err := cfg.newBackend(key)
	l.bind(cfg, key, b)
	return err
}

func (l *Lock) bind(cfg *config, key string, b backend) {
	l.cfg, l.backend, l.log, l.observers = cfg, b, logger{cfg, key}, observers{cfg, key}
}

func (l *Lock) checkInitialized() {
	if l.backend == nil {
		panic("warlock: uninitialized lock: use NewMutex, NewRWMutex or NewSemaphore")
	}
}

// Retire reports whether l is unused: nothing is held, awaited or in flight.
// If so, the caller must drop l, and may pass stats to the next Lock on the key.
func (l *Lock) Retire() (stats RetentionStats, retired bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.state.unused() {
		return stats, false
	}
	l.watchdog.stopLocked()
	return l.retainer.stats, true
}

// Lost reports whether a goroutine holds l for writing and its lease has ended.
func (l *Lock) Lost() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state.hasWriter() && l.state.grant.lease.Err() != nil
}

// Waiting returns the number of goroutines in the local queue, not counting one
// on whose behalf the process is acquiring the lock in Redis.
func (l *Lock) Waiting() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.state.waiters)
	if l.state.pending != nil && n > 0 {
		return n - 1
	}
	return n
}
