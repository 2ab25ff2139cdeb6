package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/dev/chaos/drive"
)

// A lockSet is a client, or a quorum's clients, with a lock for each key.
type lockSet struct {
	clients []redis.UniversalClient
	keyed   *warlock.Keyed
	locks   []any // by key: a *Mutex, *RWMutex or *Semaphore, or an ID in keyed
}

// Lock kinds.
const (
	mutex       = "Mutex"
	rwMutex     = "RWMutex"
	keyed       = "Keyed"
	singleMutex = "Mutex, used once"
	semaphore   = "Semaphore"
)

// prefix is the prefix of all lock keys.
const prefix = "chaos:"

// kinds returns the lock kinds for the first keys.
func (l *load) kinds() []string {
	switch {
	case l.Permits > 0:
		return []string{semaphore, semaphore, semaphore}
	case l.Single:
		return []string{singleMutex, singleMutex, singleMutex}
	case l.Reads == 0: // a quorum has no RWMutex
		return []string{mutex, keyed, mutex}
	case l.Reads > 0.5: // a Mutex has no readers
		return []string{keyed, rwMutex, keyed}
	}
	return []string{mutex, rwMutex, keyed}
}

// newLockSet connects and creates the locks. Each of the first keys has the same
// lock kind in all workers; the last key's kind varies by worker.
func (w *worker) newLockSet() *lockSet {
	s := new(lockSet)
	s.connect(w)
	var options []warlock.Option
	if w.Load.Retains {
		options = append(options, warlock.WithRetention(time.Hour))
	}
	if w.Load.Replicas > 0 {
		options = append(options, warlock.WithReplicas(w.Load.Replicas))
	}
	s.keyed = s.newKeyed(w.TTL, options...)
	kinds := w.Load.kinds()
	for i, key := range w.Keys {
		kind := kinds[w.Slot%len(kinds)]
		if i < len(kinds) {
			kind = kinds[i]
		}
		switch kind {
		case keyed:
			s.locks = append(s.locks, strings.TrimPrefix(key, prefix))
		case semaphore:
			s.locks = append(s.locks,
				warlock.NewSemaphore(s.clients[0], key, w.Load.Permits, w.TTL, options...))
		case rwMutex:
			s.locks = append(s.locks, warlock.NewRWMutex(s.clients[0], key, w.TTL, options...))
		default:
			s.locks = append(s.locks, s.newMutex(key, w.TTL, options...))
		}
	}
	return s
}

// newMutex returns a single-server or quorum Mutex.
func (s *lockSet) newMutex(
	key string, ttl time.Duration, options ...warlock.Option,
) *warlock.Mutex {
	if len(s.clients) > 1 {
		return warlock.NewQuorumMutex(s.clients, key, ttl, options...)
	}
	return warlock.NewMutex(s.clients[0], key, ttl, options...)
}

// newKeyed returns a single-server or quorum Keyed.
func (s *lockSet) newKeyed(ttl time.Duration, options ...warlock.Option) *warlock.Keyed {
	if len(s.clients) > 1 {
		return warlock.NewQuorumKeyed(s.clients, prefix, ttl, options...)
	}
	return warlock.NewKeyed(s.clients[0], prefix, ttl, options...)
}

// connect creates the worker's client, or one client per server of a quorum.
func (s *lockSet) connect(w *worker) {
	addrs := [][]string{w.Addrs}
	if quorumSize(w.Backend) > 0 {
		addrs = slices.Collect(slices.Chunk(w.Addrs, 1))
	}
	for server, addrs := range addrs {
		hook := drive.NewHook(w.Process, w.Slot, w.Keys, now, func(q *checker.Request) {
			w.send(message{Request: q})
		})
		hook.Server = server
		s.clients = append(s.clients, w.client(addrs, hook))
	}
}

// wait blocks until a majority of the servers reply to a ping, so that the
// clients' own goroutines have started. A minority may be down.
func (s *lockSet) wait(ctx context.Context) {
	for replied := 0; replied <= len(s.clients)/2 && ctx.Err() == nil; {
		replied = 0
		for _, c := range s.clients {
			if c.Ping(ctx).Err() == nil {
				replied++
			}
		}
	}
}

func (s *lockSet) close() (err error) {
	for _, c := range s.clients {
		err = errors.Join(err, c.Close())
	}
	return err
}

// An attempt is a worker's op, run in real time.
type attempt struct {
	drive.Attempt
	worker *worker
}

// newAttempt returns an attempt at the lock of o's key. It takes a read lock if
// read is set and the lock supports it.
func (s *lockSet) newAttempt(o *checker.Op, read bool, w *worker) *attempt {
	a := &attempt{drive.Attempt{Op: o}, w}
	a.Use(s.locks[o.Key], s.keyed, read)
	o.Limit, o.LocalLimit = w.Load.Permits, w.Load.Permits
	if w.Load.Single {
		o.Kind, o.Single = singleMutex, true
	}
	return a
}

// lock makes the locking call and reports whether it succeeded.
func (a *attempt) lock(c choices) (bool, error) {
	ctx := context.Background()
	if !c.try && c.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeout)
		defer cancel()
	}
	return a.Lock(ctx, c.try)
}

// recordGrant records the grant.
func (a *attempt) recordGrant() {
	if a.RecordGrant(now(), a.Lease()) {
		a.checkLease()
	}
}

// checkLease records and reports whether the lease is still held.
func (a *attempt) checkLease() bool {
	if a.Held == nil {
		return false
	}
	at, deadline := now(), instantOf(a.Held.Deadline())
	read, ctx := now(), a.Held.Context()
	if ctx.Err() == nil {
		a.Checked = checker.LeaseCheck{At: at, Read: read, Deadline: deadline}
		return true
	}
	a.RecordLoss(now())
	return false
}

// checkInterval is the time between lease checks.
const checkInterval = 10 * time.Millisecond

// hold reads both counters and holds the lock for the chosen time. A writer then
// increments them, but skips the plain counter if its lease was lost. A permit is
// not exclusive, so its holder only reads.
func (a *attempt) hold(c choices) {
	var v Values
	access := Access{Key: a.Key, Token: a.Token, Read: a.Read || a.Limit > 0}
	stale := a.worker.store.Call("Store.Get", access, &v) != nil
	for left := c.hold; left > 0 && a.checkLease(); left -= checkInterval {
		time.Sleep(min(left, checkInterval))
		a.worker.send(message{Op: a.Op})
	}
	if access.Read || stale {
		return
	}
	if a.checkLease() {
		access.Value = v.Plain + 1
		_ = a.worker.store.Call("Store.SetPlain", access, new(Values)) // never fails
	}
	access.Value = v.Fenced + 1
	_ = a.worker.store.Call("Store.SetFenced", access, new(Values)) // fails if the token is stale
}

// unlock unlocks and records the outcome.
func (a *attempt) unlock(c choices) {
	a.checkLease()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if c.canceled {
		cancel()
	}
	a.UnlockCalled = now()
	a.worker.send(message{Op: a.Op})
	err := a.Locker.UnlockContext(ctx)
	a.RecordUnlock(now(), err)
	canceled := c.canceled && errors.Is(err, context.Canceled)
	if err != nil && !canceled && usesTLS(a.worker.Backend) {
		a.RecordProblem("UnlockContext: %v", err)
	}
	a.Released = a.Released && a.Limit == 0 // Do only logs a failed release
}
