package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A reply is one server's vote or error.
type reply struct {
	server *server
	vote   protocol.Vote
	err    error
}

// A tally counts the replies to a request that was sent to all servers.
type tally struct {
	quorum  *Quorum
	granted []*server
	refused []protocol.AcquireReply
	tooLow  int // servers that have the lock free but need a higher token
	failed  []reply
	pending []*server // servers that have not replied

	grantFloor int64 // highest floor of the servers that granted the lock

	// Set by decide.
	won   bool
	floor int64 // if positive, a majority would grant a token above it
	split bool  // some servers granted the lock and others refused it
}

func newTally(q *Quorum) *tally { return &tally{quorum: q, pending: slices.Clone(q.servers)} }

// add counts a reply. A server's second reply only counts if its first was a failure.
func (t *tally) add(r reply) {
	unresolved := len(t.pending) + len(t.failed)
	t.pending = slices.DeleteFunc(t.pending, func(s *server) bool { return s == r.server })
	t.failed = slices.DeleteFunc(t.failed, func(f reply) bool { return f.server == r.server })
	switch {
	case len(t.pending)+len(t.failed) == unresolved:
	case r.err != nil && !errors.Is(r.err, protocol.ErrNotHeld):
		t.failed = append(t.failed, r)
	case r.err == nil && r.vote.Granted:
		t.granted = append(t.granted, r.server)
		t.grantFloor = max(t.grantFloor, r.vote.Floor)
	case r.err == nil && r.vote.TokenTooLow:
		t.tooLow++
		t.floor = max(t.floor, r.vote.Floor)
	default:
		t.refused = append(t.refused, r.vote.AcquireReply)
	}
}

// failPending counts the servers that have not replied as failed, and decides.
func (t *tally) failPending(err error) {
	for _, s := range t.pending {
		t.failed = append(t.failed, reply{server: s, err: t.quorum.noReplyError(s, err)})
	}
	t.pending = nil
	t.decide()
}

// decide reports whether the outcome is known.
func (t *tally) decide() bool {
	majority := t.quorum.majority
	granted := len(t.granted)
	pending := len(t.pending)
	t.won = granted >= majority
	t.split = granted > 0 && len(t.refused) > 0
	if t.won {
		t.floor = 0
		return true
	}
	if granted+pending >= majority {
		return false
	}
	replied := granted + t.tooLow + len(t.refused)
	if granted+t.tooLow+pending < majority {
		t.floor = 0 // a higher token would not help
		// The pending servers can only decide between refused and failed.
		return replied >= majority || pending == 0
	}
	return granted+t.tooLow >= majority || pending == 0
}

// confirm counts the reply to a request about a lease: nil, ErrNotHeld or a failure.
func (t *tally) confirm(s *server, err error) {
	granted := protocol.Vote{Granted: true}
	t.add(reply{server: s, vote: granted, err: err})
}

// settled reports whether the outcome of a request about a lease is known.
func (t *tally) settled() bool {
	return max(len(t.granted), len(t.refused)) >= t.quorum.majority || len(t.pending) == 0
}

// outcome returns nil if a majority confirmed a request about a lease, ErrNotHeld if a
// majority replied that, and otherwise an error that describes the request with verb.
func (t *tally) outcome(verb string) error {
	switch {
	case len(t.granted) >= t.quorum.majority:
		return nil
	case len(t.refused) >= t.quorum.majority:
		return protocol.ErrNotHeld
	}
	return t.noMajorityError(verb, "did not have it")
}

func (t *tally) majorityReplied() bool {
	return len(t.granted)+len(t.refused)+t.tooLow >= t.quorum.majority
}

// foundBusy reports whether the replies so far show a busy lock on an available quorum.
func (t *tally) foundBusy() bool {
	return t.majorityReplied() && len(t.refused) > 0 && len(t.granted) < t.quorum.majority
}

// refusal returns the result of a lost ballot: a refusal if a majority has
// replied, and otherwise an error.
func (t *tally) refusal(r protocol.Request) (protocol.AcquireReply, error) {
	if !t.majorityReplied() {
		return protocol.AcquireReply{}, t.noMajorityError("granted it", "refused it")
	}
	g := protocol.AcquireReply{Position: r.Position}
	var handsOff, recalled int
	for _, v := range t.refused {
		if v.HandsOff {
			handsOff++
		}
		if v.Recalled {
			recalled++
		}
		g.BehindWriter = g.BehindWriter || v.BehindWriter
	}
	g.HandsOff = handsOff >= t.quorum.majority || handsOff == len(t.refused) && t.split
	mayGrant := recalled + len(t.granted) + t.tooLow + len(t.pending) // once the recall has worked
	g.Recalled = recalled > 0 && mayGrant >= t.quorum.majority
	g.Holder, g.Remaining = t.holder()
	return g, nil
}

// holder returns the holder that most servers report, and its longest remaining TTL.
func (t *tally) holder() (id string, remaining time.Duration) {
	count := make(map[string]int)
	for _, v := range t.refused {
		count[v.Holder]++
	}
	for _, v := range t.refused {
		switch c := cmp.Compare(count[v.Holder], count[id]); {
		case c > 0 || c == 0 && v.Holder > id:
			id, remaining = v.Holder, v.Remaining
		case v.Holder == id && remaining >= 0:
			remaining = max(remaining, v.Remaining)
		}
	}
	return id, remaining
}

// noMajorityError describes the tally. yes and no are the verbs for the two replies.
func (t *tally) noMajorityError(yes, no string) error {
	what := fmt.Sprintf("%d of %d servers %s, %d %s, %d failed",
		len(t.granted), len(t.quorum.servers), yes, len(t.refused), no, len(t.failed))
	if t.tooLow > 0 {
		what += fmt.Sprintf(", %d asked for a higher token", t.tooLow)
	}
	return newQuorumError(t.quorum, t.failed, what)
}
