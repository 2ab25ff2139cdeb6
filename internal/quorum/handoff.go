package quorum

import (
	"time"

	"github.com/warlock-go/warlock/internal/wait"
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

// patience is for how long a waiter that one server has told waits for others.
const patience = 2 * time.Millisecond

// A listener is an ID as its mailbox knows it.
type listener struct {
	tell func(wait.Signal) // called without mu; nil: the ID is not registered
	late *time.Timer       // wakes the waiter after patience; nil: not armed
}

// A hearing is what one server has told an ID since its last request.
type hearing struct {
	member    *wait.Waiter // in the server's mailbox; nil: the ID is not registered
	refused   bool         // it has refused the request
	tells     bool         // it will tell the ID, as far as is known
	woken     bool         // it has told the ID something
	handedOff int64        // the token with which it handed the lock off; 0: it has not
}

// withdrawn is the handedOff of a server that gets back what it has granted.
const withdrawn = -1

// hear takes in what the server tells the ID. While the ID holds the lock, that counts at once:
// others ask for the lock, or the mailbox with the server is broken.
func (p *post) hear(s wait.Signal) {
	x, tell := p.id, false
	x.quorum.mu.Lock()
	switch {
	case x.want == gone:
	case s.Round > 0 && p.countLocked(s):
		tell = true
	case x.want != holds:
		tell, s = p.wakeLocked(), wait.Signal{}
	case s.Round == 0: // else it is of the same hand-off
		broke := s == wait.Signal{} && !p.server.box.Open()
		tell = !broke || !x.quorum.mailbox.Open() // else the other servers tell it
	}
	x.quorum.mu.Unlock()
	if tell {
		x.tell(s)
	}
}

// countLocked counts a hand-off by the server. It reports whether the ID has the lock by that.
func (p *post) countLocked(s wait.Signal) bool {
	x := p.id
	if x.ballot == nil || s.Round != x.ballot.Round || p.handedOff == withdrawn {
		return false
	}
	p.handedOff, p.granted = s.Token, s.Token
	if x.want == holds || !x.most(func(p *post) bool { return p.handedOff == s.Token }) {
		return false
	}
	x.holdLocked(s.Token)
	return true
}

// wakeLocked reports whether the waiter is to ask now: enough servers have told it something.
func (p *post) wakeLocked() bool {
	x := p.id
	p.woken = true
	if x.most(func(p *post) bool { return p.woken }) {
		x.calmLocked()
		return true
	}
	if x.late == nil {
		x.late = time.AfterFunc(patience, x.wakeLate)
	}
	return false
}

// wakeLate wakes a waiter that too few servers have told, if a majority may have the lock free. A
// server has not if it has refused the waiter, and told it nothing since.
func (x *ID) wakeLate() {
	x.quorum.mu.Lock()
	wakes := x.late != nil && x.most(func(p *post) bool { return p.woken || !p.refused })
	if x.late = nil; wakes {
		x.calmLocked()
	}
	x.quorum.mu.Unlock()
	if wakes {
		x.tell(wait.Signal{})
	}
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
