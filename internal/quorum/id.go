package quorum

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// An ID is one acquisition, from its first request until [Lock.End]. It has one goal
// for all servers, and its peers drive each server there. Quorum.mu guards its fields.
type ID struct {
	quorum *Quorum
	name   string
	lock   *Lock         // nil before the first request
	ttl    time.Duration // longest TTL requested; no grant or queue position outlives it
	peers  []*peer       // indexed by server

	goal         goal
	requestStart time.Time        // when the last Acquire call began
	ballot       *ballot          // the last ballot, or nil
	cutShort     bool             // the shorter wait in awaitLastVotesLocked has failed once
	returned     int64            // highest token in any of its vote returns; see rule 2
	token        int64            // goalHold: the token that a majority granted
	lease        protocol.Renewal // goalHold: the lease that a majority has
	expires      time.Time        // goalHold: the earliest time at which it can expire
	renewal      renewalState     // goalHold: see repair.go
	release      *release         // goalLeave: how to release
	leaving      atomic.Bool      // the goal is goalLeave; its ballots read this without mu

	waitCond func() bool   // condition that a caller is waiting for, or nil
	waitDone chan struct{} // closed when waitCond becomes true

	target    notify.Listener // nil unless the ID is registered; called without mu
	wakeTimer *time.Timer     // wakes the waiter after wakeDelay; nil if not running
}

// A goal is the state that an ID wants every server to reach.
type goal int

const (
	goalVote  goal = iota // the server has voted on the last ballot
	goalWait              // ballot lost: the vote is returned, but a waiter stays queued
	goalHold              // a majority granted the lock: this server has the lease too
	goalLost              // the lease is lost, but the holder may not know yet: nothing changes
	goalLeave             // the server has nothing left of the ID; this goal is final
)

// idLocked returns the named ID, creating it if necessary.
func (q *Quorum) idLocked(name string) *ID {
	x := q.ids[name]
	if x == nil {
		x = &ID{quorum: q, name: name, peers: make([]*peer, len(q.servers))}
		for i, s := range q.servers {
			x.peers[i] = &peer{id: x, server: s}
		}
		q.ids[name] = x
	}
	return x
}

// withID calls f with q.mu held, unless the named ID has ended or was disowned.
func (q *Quorum) withID(name string, f func(*ID)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if x := q.ids[name]; x != nil {
		f(x)
	}
}

func (x *ID) setGoalLocked(g goal) {
	x.goal = g
	for _, p := range x.peers {
		p.stepLocked()
	}
	x.wakeCallerLocked()
}

// holdLocked records that a majority has granted the lock with token.
func (x *ID) holdLocked(token int64) {
	b := x.ballot
	x.token = token
	x.resetWakeLocked()
	x.renewal.confirmed = true
	for _, p := range x.peers {
		p.resetBackoffLocked()
	}
	x.expires = time.Time{}
	r := protocol.Renewal{ID: x.name, Mode: b.Mode, Token: token, TTL: b.TTL}
	x.setLeaseLocked(r, x.requestStart)
}

// setLeaseLocked records that a majority has the lease r, through a request
// sent at the given time. Like a server, it never shortens the lease.
func (x *ID) setLeaseLocked(r protocol.Renewal, sent time.Time) {
	x.lease = r
	if expires := sent.Add(r.TTL); expires.After(x.expires) {
		x.expires = expires
	}
	x.setGoalLocked(goalHold)
}

// majorityOf reports whether f is true for a majority of the peers.
func (x *ID) majorityOf(f func(*peer) bool) bool {
	return x.quorum.majorityOf(func(s *server) bool { return f(x.peers[s.index]) })
}

// awaitLocked unlocks mu and waits until cond is true. Otherwise it returns
// errReplyTimeout or ctx's error. Only one caller may wait at a time.
func (x *ID) awaitLocked(ctx context.Context, timeout time.Duration, cond func() bool) error {
	if cond() {
		return nil
	}
	done := make(chan struct{})
	x.waitCond = cond
	x.waitDone = done
	x.quorum.sleepLocked(ctx, timeout, done)
	x.waitCond = nil
	if cond() {
		return nil
	}
	return cmp.Or(ctx.Err(), errReplyTimeout)
}

// sleepLocked unlocks mu until done is closed, ctx ends or d has passed.
func (q *Quorum) sleepLocked(ctx context.Context, d time.Duration, done <-chan struct{}) {
	q.mu.Unlock()
	defer q.mu.Lock() // the caller's deferred Unlock also runs after a panic
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// wakeCallerLocked ends the wait in awaitLocked if its condition is true.
func (x *ID) wakeCallerLocked() {
	if x.waitCond != nil && x.waitCond() {
		x.waitCond = nil
		close(x.waitDone)
	}
}
