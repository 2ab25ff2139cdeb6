package quorum

import (
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A repair writes the lease to a server that lacks it, which destroys the evidence
// that the server had lost it. If a majority had lost it, another ID may have held the
// lock meanwhile. Repairs alone must therefore never rebuild a majority.
//
// The grant and each renewal of a lease begin a new, numbered term. A term is
// confirmed if a majority granted or renewed the lease in it.
//
//  1. While the latest term is confirmed, the minority that took no part is repaired.
//  2. Otherwise, from the start of a renewal until one succeeds or the lease expires,
//     a server is only repaired if it replied "not held" (failing is not enough) and a
//     witness renewed in that term or a later one. That lets a later renewal succeed.
//     A witness is a server that has not been repaired since it last took part in a
//     confirmed term.
//  3. The lease is lost once a majority has replied "not held" since the last
//     confirmed term, even if some of them have been repaired.
//
// The rules decide when a repair is sent. They cannot stop one that is in flight.

// terms holds the term numbers of an ID. Quorum.mu guards it.
type terms struct {
	latest    int64 // last term started
	confirmed int64 // last term that a majority confirmed
	witnessed int64 // last term in which a witness renewed the lease
}

// A termHistory holds one server's term numbers, or 0 for none. Quorum.mu guards it.
type termHistory struct {
	renewed  int64 // last term in which it renewed the lease
	lacked   int64 // last term in which it replied "not held"
	repaired int64 // terms.latest at its last repair, or 0 if it is a witness
}

// mayRepair reports whether rule 1 or 2 allows a repair of the server.
func (p *peer) mayRepair() bool {
	x := p.id
	switch {
	case !time.Now().Before(x.expires):
		return false
	case x.terms.confirmed == x.terms.latest:
		return p.history.renewed < x.terms.confirmed
	}
	return p.foundLacking() && p.history.lacked <= x.terms.witnessed && !x.lost()
}

// foundLacking reports a "not held" reply since the last confirmed term.
func (p *peer) foundLacking() bool { return p.history.lacked > p.id.terms.confirmed }

// lost reports whether the lease is lost by rule 3.
func (x *ID) lost() bool { return x.majorityOf((*peer).foundLacking) }

// onRenewalLocked handles the server's reply to the renewal of term n.
func (p *peer) onRenewalLocked(n int64, err error) {
	x := p.id
	switch {
	case n < x.terms.confirmed: // outdated
	case err == nil:
		p.history.renewed = max(p.history.renewed, n)
		p.missed = p.missed && p.history.lacked > n
		p.promoteLocked()
		if p.history.repaired == 0 {
			x.terms.witnessed = max(x.terms.witnessed, n)
		}
	case errors.Is(err, protocol.ErrNotHeld):
		p.history.lacked, p.missed = max(p.history.lacked, n), true
		p.resetBackoffLocked()
	case !p.missed: // otherwise it is still unreachable, and the backoff keeps growing
		p.missed = true
		p.resetBackoffLocked()
	}
	x.setGoalLocked(goalHold) // the reply may allow the repair of another server
}

// confirmLocked records that a majority has confirmed term n.
func (x *ID) confirmLocked(n int64) {
	x.terms.confirmed = max(x.terms.confirmed, n)
	for _, p := range x.peers {
		p.promoteLocked()
	}
}

// promoteLocked makes the server a witness again if it renewed in the last
// confirmed term, and that term began after its repair.
func (p *peer) promoteLocked() {
	if n := p.id.terms.confirmed; p.history.renewed == n && p.history.repaired < n {
		p.history.repaired = 0
	}
}
