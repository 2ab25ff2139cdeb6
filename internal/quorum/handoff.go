package quorum

import (
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A release reaches the servers one after another. Each hands the lock off to its
// first waiter, or tells that waiter to ask.
//
//  1. A majority of hand-offs with one token is the lock, as with a ballot. The token is above
//     each earlier one, because each server has compared it with its fence.
//  2. Only what answers the last request counts. So the lease counts from before that
//     request was sent.
//  3. A ballot that is lost gives back what servers granted, also what a hand-off granted
//     before. Such a server counts for no hand-off until the next request.
//  4. Any other message is a hint. The waiter asks when a majority has told it. If fewer have,
//     it asks after patience, unless a majority still has the lock taken. Otherwise waiters would
//     take turns on a server that the holder does not reach, and wake each other without end.
//  5. A waiter returns a hand-off that no majority confirms in time. Otherwise the winner's
//     lease would stay on a bare majority, and the next waiter could not use that server.

// patience is for how long a waiter that one server has told waits for others.
const patience = 2 * time.Millisecond

// A listener is an ID as its mailbox knows it.
type listener struct {
	user notify.Listener // called without mu; nil: the ID is not registered
	late *time.Timer     // wakes the waiter after patience; nil: not armed
}

// A hearing is what one server has told an ID since its last request.
type hearing struct {
	member    *notify.Waiter // in the server's mailbox; nil: the ID is not registered
	refused   bool           // it has refused the request
	tells     bool           // it will tell the ID, as far as is known
	woken     bool           // it has told the ID something
	handedOff int64          // the token with which it handed the lock off; 0: it has not
}

// withdrawn is the handedOff of a server that gets back what it has granted.
const withdrawn = -1

// OnSignal handles a message from the server, and passes it on if it concerns the lock's user.
func (p *post) OnSignal(id string, s notify.Signal) {
	if s, tell := p.handle(s); tell {
		p.id.user.OnSignal(id, s)
	}
}

// handle returns the signal that follows from s, if any. While the ID holds the lock, one server
// suffices: others ask for the lock, or the mailbox with the server is broken.
func (p *post) handle(s notify.Signal) (_ notify.Signal, tell bool) {
	x := p.id
	x.quorum.mu.Lock()
	defer x.quorum.mu.Unlock()
	switch {
	case x.want == gone:
		return s, false
	case s.Round > 0 && p.countLocked(s):
		return s, true
	case x.want != holds:
		if s.Round > 0 && x.ballot != nil {
			p.returnLaterLocked(s.Token + x.ballot.Reserve)
			p.stepLocked()
		}
		return notify.Signal{}, p.wakeLocked()
	case s.Round > 0: // of the same hand-off
		return s, false
	}
	if p.lacksLease() { // a refused refill has queued the ID, so the server may be free now
		p.due = time.Time{}
		p.stepLocked()
	}
	broke := s == notify.Signal{} && !p.server.box.Active()
	return s, !broke || !x.quorum.mailbox.Active() // else the other servers tell it
}

// countLocked counts a hand-off by the server. It reports whether the ID has the lock by that.
func (p *post) countLocked(s notify.Signal) bool {
	x := p.id
	if x.ballot == nil || s.Round != x.ballot.Round || p.handedOff == withdrawn {
		return false
	}
	p.handedOff, p.granted = s.Token, s.Token
	if x.want == holds || !x.most(func(p *post) bool { return p.handedOff == s.Token }) {
		return false
	}
	fence := s.Token + x.ballot.Reserve
	if slices.ContainsFunc(x.posts, func(p *post) bool { return p.revocable >= fence }) {
		return false // the waiter is woken, and its ballot has a higher token
	}
	x.holdLocked(s.Token)
	return true
}

// returnLaterLocked schedules the concession of a hand-off that raised the server's fence to
// fence. It is not sent if the ID gets the lock first. The other servers need longer to
// confirm the hand-off the farther away they are.
func (p *post) returnLaterLocked(fence int64) {
	x := p.id
	if p.undo != nil && p.undo.Only >= fence { // it returns this grant, or a later one
		return
	}
	p.undo = &protocol.VoteReturn{Request: x.ballot.Request, Only: fence}
	timeout := min(splitTimeout+latency(x.quorum.servers), bound(x.ballot.TTL))
	p.due, p.pauses = time.Now().Add(timeout), backoff.Backoff{}
}

// wakeLocked reports whether the waiter is to ask now: enough servers have told it something.
func (p *post) wakeLocked() bool {
	x := p.id
	p.woken = true
	if x.most(func(p *post) bool { return p.woken }) {
		x.calmLocked()
		return true
	}
	x.wakeSoonLocked()
	return false
}

// wakeSoonLocked wakes the waiter after patience, if a majority may have the lock free then.
func (x *ID) wakeSoonLocked() {
	if x.late != nil || x.user == nil {
		return
	}
	x.late = time.AfterFunc(patience, func() {
		if x.wakesLate() {
			x.user.OnSignal(x.name, notify.Signal{})
		}
	})
}

// wakesLate reports whether a majority may have the lock free. A server has not if it has
// refused the waiter, and told it nothing since.
func (x *ID) wakesLate() bool {
	x.quorum.mu.Lock()
	defer x.quorum.mu.Unlock()
	wakes := x.late != nil && x.most(func(p *post) bool { return p.woken || !p.refused })
	if x.late = nil; wakes {
		x.calmLocked()
	}
	return wakes
}

// calmLocked forgets that servers have woken the waiter.
func (x *ID) calmLocked() {
	for _, p := range x.posts {
		p.woken = false
	}
	if x.late != nil {
		x.late.Stop()
		x.late = nil
	}
}
