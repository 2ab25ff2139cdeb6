package quorum

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/jitter"
	"github.com/warlock-go/warlock/internal/protocol"
)

// Two IDs that ask at once may each be granted a minority, and neither gets the lock. A waiter
// gives its minority back, and the queue decides. A try gives its minority back, and is made
// again after a random pause.
const (
	mostTries   = 3 // of a request whose votes are split; and of one ballot on one server
	pauseTrips  = 2 // the longest pause, in round trips
	leastPause  = 100 * time.Microsecond
	mostBallots = 6 // of one request, also with higher tokens
)

// splitTimeout is how long a waiter keeps the votes of a minority while it waits
// for other servers, in addition to their latency.
const splitTimeout = 10 * time.Millisecond

// Acquire asks the servers for the lock. It is granted by a majority or not at all. An
// ID with a Round above 0 queues if it is refused. The caller ends each ID by End.
func (l *Lock) Acquire(ctx context.Context, r protocol.Request) (protocol.Grant, error) {
	if err := l.meet(ctx, r.TTL); err != nil {
		return protocol.Grant{}, err
	}
	if r.Round > 0 && r.Position == 0 {
		r.Position = l.quorum.clock.now()
	}
	l.quorum.mu.Lock()
	defer l.quorum.mu.Unlock()
	x := l.beginLocked(r)
	for ballots, floor := 1, int64(0); ; ballots++ {
		began := time.Now()
		t := x.pollLocked(ctx, r, floor)
		switch {
		case t.won:
			return protocol.Grant{Granted: true, Token: x.token}, nil
		case x.want == holds: // by a hand-off, of which the mailbox tells
			return protocol.Grant{Position: r.Position, Remaining: -1}, nil
		case t.floor > 0 && ballots < mostBallots && ctx.Err() == nil: // nobody has it: ask higher
			floor = t.floor
		case t.split && r.Round == 0 && ballots < mostTries && ctx.Err() == nil:
			pause := leastPause + jitter.Of(pauseTrips*time.Since(began))
			_ = x.awaitLocked(ctx, pause, func() bool { return false })
		default:
			grant, err := t.refusal(r)
			grant.Subscribed = x.most(func(p *post) bool { return p.tells && p.server.box.Active() })
			return grant, err
		}
	}
}

// meet waits until the time of the servers is known, as far as they answer: tokens and
// places go by that.
func (l *Lock) meet(ctx context.Context, ttl time.Duration) error {
	if l.quorum.clock.known() >= l.quorum.majority {
		return nil
	}
	var failures []failure
	for _, s := range l.quorum.servers {
		if _, err := l.quorum.eligible(ctx, s, ttl); err != nil {
			failures = append(failures, failure{s, err})
		}
	}
	if l.quorum.clock.known() > 0 {
		return nil
	}
	return newProblem(l.quorum, failures, fmt.Sprintf("none of %d servers is available",
		len(l.quorum.servers)))
}

// beginLocked returns the ID of r. What the servers told it before is of no use any more.
func (l *Lock) beginLocked(r protocol.Request) *ID {
	x := l.quorum.idLocked(r.ID)
	if x.lock == nil {
		x.lock = l
		for _, p := range x.posts {
			p.followLocked()
		}
	}
	x.ttl, x.asked = max(x.ttl, r.TTL), time.Now()
	x.calmLocked()
	for _, p := range x.posts {
		p.refused, p.handedOff = false, 0
	}
	return x
}

// A ballot is one request of one ID to all servers, with one token.
type ballot struct {
	protocol.Ballot
	tally  *tally
	closed bool // the outcome is known: later answers do not count
	late   int  // servers that had the lock free, but answered after that
}

// pollLocked asks all servers for a token above floor, and returns their answers once the outcome
// is known. If the ballot is lost, it waits until the votes that it has counted are given back.
func (x *ID) pollLocked(ctx context.Context, r protocol.Request, floor int64) *tally {
	if x.ballot != nil { // no two have one token: a concession names a grant by it
		floor = max(floor, x.ballot.Token)
	}
	for _, p := range x.posts {
		floor = max(floor, p.revocable)
	}
	t, token := newTally(x.quorum), x.quorum.clock.token(floor)
	x.ballot = &ballot{Ballot: protocol.Ballot{Request: r, Token: token}, tally: t}
	x.wantLocked(asks)
	x.ballot.close(x.awaitVotesLocked(ctx))
	switch {
	case t.won:
		x.holdLocked(token)
	case x.want == asks: // else the lock was handed off to the ID
		x.wantLocked(waits)
		_ = x.awaitLocked(context.Background(), bound(r.TTL), func() bool { // or too late
			return !slices.ContainsFunc(t.granted, func(s *server) bool { return x.posts[s.number].busy })
		})
	}
	return t
}

// awaitVotesLocked waits until the outcome of the ballot is known. It returns nil then, and else
// why it has ended before. Once a majority has answered, or another ID has a vote too, the
// outcome may hang on a frozen server. So the wait then lasts for as long again, plus a timeout
// that grows with the distance of the servers that have not answered.
func (x *ID) awaitVotesLocked(ctx context.Context) error {
	b, began := x.ballot, time.Now()
	decided := func() bool { return b.tally.decide() || x.want != asks }
	err := x.awaitLocked(ctx, bound(b.TTL), func() bool {
		return decided() || b.tally.split || b.tally.answered()
	})
	if err != nil {
		return err
	}
	timeout := splitTimeout
	if b.Round == 0 { // a try has no place in the queue, by which it would get the lock next
		timeout = silence
	}
	timeout += time.Since(began) + latency(b.tally.pending)
	return x.awaitLocked(ctx, min(bound(b.TTL), timeout), decided)
}

// count takes in the answer of a server.
func (b *ballot) count(a answer) {
	if !b.closed {
		b.tally.add(a)
	}
	if a.err == nil || b.closed && b.tally.answered() {
		b.tally.quorum.noteVote(a.server, a.err)
	}
}

// countLate counts a vote that arrived after the ballot was closed. It reports
// whether this vote completes a majority that had the lock free, which means
// that the ballot gave up too early.
func (b *ballot) countLate(vote protocol.Vote) bool {
	if !vote.Granted && !vote.TokenTooLow {
		return false
	}
	b.late++
	return len(b.tally.granted)+b.tally.low+b.late == b.tally.quorum.majority
}

// close ends the count. err is why answers are missing; nil: none is needed.
func (b *ballot) close(err error) {
	b.closed = true
	if b.tally.answered() {
		for _, f := range b.tally.failed {
			b.tally.quorum.noteVote(f.server, f.err)
		}
	}
	if err != nil {
		b.tally.missing(err)
	}
}

// concession gives back what a vote has granted. The fence goes back to where it was: nobody
// has held the lock under the token.
func (b *ballot) concession(vote protocol.Vote) *protocol.VoteReturn {
	return &protocol.VoteReturn{
		Request: b.Request, Only: b.Token + b.Reserve, Fence: cmp.Or(vote.PrevFence, protocol.NoFence),
	}
}
