package quorum

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A refill creates the key, so it destroys the evidence that a server had lost the lease. If a
// majority had lost it, another ID may have held the lock meanwhile. Refills alone must
// therefore never rebuild a majority.
//
// The grant and the renewals of a lease are numbered, and each is called a check. A check is
// confirmed if a majority granted or renewed the lease in it.
//
//  1. While the latest check is confirmed, the servers that did not renew in it are refilled.
//     They are a minority.
//  2. Otherwise a server is only refilled if it answered "not held", and a witness renewed in
//     that check or a later one. A witness is a server that has not been refilled since it last
//     renewed in a confirmed check. A server that merely failed is not refilled.
//  3. The lease is lost once a majority has answered "not held" since the last confirmed check,
//     even if some of them have been refilled.
//
// The rules decide when a refill is sent. They cannot recall one that is already in flight.

// checks holds the check numbers of an ID. The Quorum's mu guards it.
type checks struct {
	latest    int64 // the last that began
	confirmed int64 // the last that a majority confirmed
	witnessed int64 // the last in which a witness renewed the lease
}

// A record holds the check numbers of one server; 0 is none. The Quorum's mu guards it.
type record struct {
	renewed  int64 // the last in which it renewed the lease
	lacked   int64 // the last in which it answered "not held"
	refilled int64 // the latest when it was last sent a refill; 0: it is a witness
}

// mayRefill reports whether rule 1 or 2 allows a refill of the server.
func (p *post) mayRefill() bool {
	x := p.id
	switch {
	case !time.Now().Before(x.expires):
		return false
	case x.checks.confirmed == x.checks.latest:
		return p.record.renewed < x.checks.confirmed
	}
	return p.foundLacking() && p.record.lacked <= x.checks.witnessed && !x.lost()
}

// foundLacking reports whether the server has answered "not held" since the last confirmed check.
func (p *post) foundLacking() bool { return p.record.lacked > p.id.checks.confirmed }

// lost reports whether the lease is lost by rule 3.
func (x *ID) lost() bool { return x.most((*post).foundLacking) }

// recordLocked handles the server's answer to the renewal that is check n.
func (p *post) recordLocked(n int64, err error) {
	x := p.id
	switch {
	case n < x.checks.confirmed: // outdated
	case err == nil:
		p.record.renewed = max(p.record.renewed, n)
		p.missed = p.missed && p.record.lacked > n
		p.promoteLocked()
		if p.record.refilled == 0 {
			x.checks.witnessed = max(x.checks.witnessed, n)
		}
	case errors.Is(err, protocol.ErrNotHeld):
		p.record.lacked, p.missed = max(p.record.lacked, n), true
		p.soonLocked()
	case !p.missed: // else it is still unreachable, and the backoff keeps growing
		p.missed = true
		p.soonLocked()
	}
	x.wantLocked(holds) // the answer may allow the refill of another server
}

// confirmLocked records that a majority has confirmed check n.
func (x *ID) confirmLocked(n int64) {
	x.checks.confirmed = max(x.checks.confirmed, n)
	for _, p := range x.posts {
		p.promoteLocked()
	}
}

// promoteLocked makes the server a witness again if it renewed in the last confirmed check, and
// that check began after its refill.
func (p *post) promoteLocked() {
	if n := p.id.checks.confirmed; p.record.renewed == n && p.record.refilled < n {
		p.record.refilled = 0
	}
}
