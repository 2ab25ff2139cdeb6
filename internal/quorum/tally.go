package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// An answer is what a server has said, or why it has said nothing.
type answer struct {
	server *server
	vote   protocol.Vote
	err    error
}

// A tally counts the answers to one request to all servers.
type tally struct {
	quorum  *Quorum
	granted []*server
	taken   []protocol.Grant // the refusals
	low     int              // servers that have the lock free, and a higher token
	failed  []failure
	pending []*server // that have not answered

	// Set by decide.
	won   bool
	floor int64 // above 0: a majority would grant a token above that
	split bool  // some servers granted it, and others had it taken
}

// A failure is why a server has not voted.
type failure struct {
	server *server
	err    error
}

func newTally(q *Quorum) *tally { return &tally{quorum: q, pending: slices.Clone(q.servers)} }

// add counts an answer. It takes the place of a failure of that server, and of no other answer.
func (t *tally) add(a answer) {
	open := len(t.pending) + len(t.failed)
	t.pending = slices.DeleteFunc(t.pending, func(s *server) bool { return s == a.server })
	t.failed = slices.DeleteFunc(t.failed, func(f failure) bool { return f.server == a.server })
	switch {
	case len(t.pending)+len(t.failed) == open:
	case a.err != nil && !errors.Is(a.err, protocol.ErrNotHeld):
		t.failed = append(t.failed, failure{a.server, a.err})
	case a.err == nil && a.vote.Granted:
		t.granted = append(t.granted, a.server)
	case a.err == nil && a.vote.TokenTooLow:
		t.low++
		t.floor = max(t.floor, a.vote.LastToken)
	default:
		t.taken = append(t.taken, a.vote.Grant)
	}
}

// missing counts the servers that have not answered as failed, and decides.
func (t *tally) missing(err error) {
	for _, s := range t.pending {
		t.failed = append(t.failed, failure{s, t.quorum.noAnswer(s, err)})
	}
	t.pending = nil
	t.decide()
}

// decide reports whether the outcome is known.
func (t *tally) decide() bool {
	majority, granted, pending := t.quorum.majority, len(t.granted), len(t.pending)
	t.won = granted >= majority
	t.split = granted > 0 && len(t.taken) > 0
	if t.won {
		t.floor = 0
		return true
	}
	if granted+pending >= majority {
		return false
	}
	answered := granted + t.low + len(t.taken)
	if granted+t.low+pending < majority {
		t.floor = 0 // a higher token would not help
		// The servers that are pending decide only between refused and failed.
		return answered >= majority || pending == 0
	}
	return granted+t.low >= majority || pending == 0
}

// confirm counts the answer to a request that concerns a lease: nil, ErrNotHeld or a failure.
func (t *tally) confirm(s *server, err error) {
	t.add(answer{s, protocol.Vote{Grant: protocol.Grant{Granted: true}}, err})
}

// settled reports whether the outcome of a request that concerns a lease is known.
func (t *tally) settled() bool {
	return max(len(t.granted), len(t.taken)) >= t.quorum.majority || len(t.pending) == 0
}

// outcome returns nil if a majority has carried such a request out, and ErrNotHeld if a majority
// answers that. Else it returns why too few have answered. does names the request in that error.
func (t *tally) outcome(does string) error {
	switch {
	case len(t.granted) >= t.quorum.majority:
		return nil
	case len(t.taken) >= t.quorum.majority:
		return protocol.ErrNotHeld
	}
	return t.problem(does, "did not have it")
}

// answered reports whether a majority has voted.
func (t *tally) answered() bool {
	return len(t.granted)+len(t.taken)+t.low >= t.quorum.majority
}

// refusal returns the answer to a request that was not granted the lock: refused, if a
// majority has answered, and else an error.
func (t *tally) refusal(r protocol.Request) (protocol.Grant, error) {
	if !t.answered() {
		return protocol.Grant{}, t.problem("granted it", "refused it")
	}
	g := protocol.Grant{Position: r.Position}
	var tell, asked int
	for _, v := range t.taken {
		if v.HandsOff {
			tell++
		}
		if v.Recalled {
			asked++
		}
	}
	g.HandsOff = tell >= t.quorum.majority || tell == len(t.taken) && t.split
	g.Recalled = asked+len(t.granted)+t.low >= t.quorum.majority && asked > 0
	g.Holder, g.Remaining = t.holder()
	return g, nil
}

// holder returns the ID that most servers name, and until when its lease lasts on them.
func (t *tally) holder() (id string, remaining time.Duration) {
	named := make(map[string]int)
	for _, v := range t.taken {
		named[v.Holder]++
	}
	for _, v := range t.taken {
		switch c := cmp.Compare(named[v.Holder], named[id]); {
		case c > 0 || c == 0 && v.Holder > id:
			id, remaining = v.Holder, v.Remaining
		case v.Holder == id && remaining >= 0:
			remaining = max(remaining, v.Remaining)
		}
	}
	return id, remaining
}

// problem returns why there is no majority. yes and no say what the servers do that answer so.
func (t *tally) problem(yes, no string) error {
	what := fmt.Sprintf("%d of %d servers %s, %d %s, %d failed",
		len(t.granted), len(t.quorum.servers), yes, len(t.taken), no, len(t.failed))
	if t.low > 0 {
		what += fmt.Sprintf(", %d asked for a higher token", t.low)
	}
	return newProblem(t.quorum, t.failed, what)
}
