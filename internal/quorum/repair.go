package quorum

import (
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A repair writes the lease to a server that lacks it. Exclusion and tokens do not depend
// on when one arrives. But a repair hides that the key was missing, and a holder should
// notice if a majority has lost it, as when an operator deletes it. So:
//
//  1. While the last renewal, or else the grant, has a majority, any server is repaired.
//  2. Otherwise a server is only repaired if it replied "not held", and a witness took
//     part in the last renewal. That lets the next renewal succeed. A witness is a server
//     that has not been repaired since it was last part of a majority.
//  3. The lease is lost once a majority has replied "not held" since the last successful
//     renewal, even if some of them have been repaired.

// A renewalState describes the last renewal of an ID. Quorum.mu guards it.
type renewalState struct {
	number    int  // replies to earlier renewals are ignored
	confirmed bool // it has a majority
	witnessed bool // a witness has taken part
}

// A repairState describes one server's part in the renewals of an ID. Quorum.mu guards it.
type repairState struct {
	renewed  bool // it took part in the last renewal
	notHeld  bool // it has replied "not held"; see rule 3
	repaired bool // it is no witness
}

// mayRepair reports whether rule 1 or 2 allows a repair of the server.
func (p *peer) mayRepair() bool {
	x := p.id
	return time.Now().Before(x.expires) &&
		(x.renewal.confirmed || p.notHeld && x.renewal.witnessed && !x.lost())
}

// lost reports whether the lease is lost by rule 3.
func (x *ID) lost() bool { return x.majorityOf(func(p *peer) bool { return p.notHeld }) }

// inDoubt reports whether any server counts toward rule 3.
func (x *ID) inDoubt() bool {
	return slices.ContainsFunc(x.peers, func(p *peer) bool { return p.notHeld })
}

// beginRenewalLocked starts a renewal, and returns its number.
func (x *ID) beginRenewalLocked() int {
	for _, p := range x.peers {
		if x.renewal.confirmed {
			p.notHeld = false
			p.repaired = p.repaired && !p.renewed
		}
		p.renewed = false
	}
	x.renewal = renewalState{number: x.renewal.number + 1}
	return x.renewal.number
}

// onRenewalLocked handles the server's reply to the renewal with that number.
func (p *peer) onRenewalLocked(number int, err error) {
	x := p.id
	notHeld := errors.Is(err, protocol.ErrNotHeld)
	switch {
	case number != x.renewal.number:
	case err == nil:
		p.grantedToken = x.token
		p.renewed = true
		x.renewal.witnessed = x.renewal.witnessed || !p.repaired
	case notHeld || !p.lacksLease(): // otherwise it is still unreachable, and the backoff grows
		p.grantedToken = 0
		p.notHeld = p.notHeld || notHeld
		p.resetBackoffLocked()
	}
	x.setGoalLocked(goalHold) // the reply may allow the repair of another server
}
