package quorum

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A post brings one server to the state that one ID wants. It makes one request
// at a time, and repeats a request that failed. A slow server skips what the ID
// wants no more: a server that got no ballot gets no release.
//
// The Quorum's mu guards its fields.
type post struct {
	id     *ID
	server *server

	// What the server has of the ID.
	trace   cleanup.RemoteState  // all that it may have
	asked   *ballot              // the last ballot that it was sent
	undo    *protocol.VoteReturn // gives its last vote back; nil: it has given none
	granted int64                // the token of its last grant
	missed  bool                 // it has not carried out the last renewal, or refill
	record  record               // its answers to renewals, which decide whether it may be refilled
	shunned time.Time            // until then it may carry out a lost concession of a reader

	// revocable is the highest fence named by a concession that is in flight, or whose reply
	// was lost. That concession may yet run, so the ID must not hold the lock up to that token.
	revocable int64

	// When the next request is made.
	busy      bool      // a request is under way
	follows   bool      // the server has not answered the release of an earlier ID yet
	followers []*post   // wait for the release of this post
	repeats   bool      // the release has become a debt
	due       time.Time // no concession and no refill before
	pauses    backoff.Backoff
	timer     *time.Timer // nil: it was never set

	hearing
}

// stepLocked makes the request that brings the server nearer to what the ID
// wants, if it is time for one. Each change of the ID or the post ends here.
func (p *post) stepLocked() {
	x := p.id
	switch {
	case p.busy: // its answer takes the next step
	case x.want == gone:
		p.releaseLocked()
	case p.follows:
	case p.asked != x.ballot && (x.want == asks || x.want == waits && x.ballot.Round > 0):
		p.voteLocked(x.ballot)
	case x.want == waits && p.undo != nil:
		p.whenDueLocked(p.concedeLocked)
	case x.want == holds && p.lacksLease() && p.mayRefill():
		p.whenDueLocked(p.refillLocked)
	}
}

// lacksLease reports whether the server may not have the lease that the ID holds.
func (p *post) lacksLease() bool { return p.granted != p.id.token || p.missed }

// sendLocked makes a request in the background. It calls take with the error,
// and with mu held.
func (p *post) sendLocked(request func() error, take func(error)) {
	p.busy = true
	send.Go(request, func(err error) {
		p.happens(func() {
			p.busy = false
			take(err)
		})
	})
}

// happens calls event with mu held, and does what follows.
func (p *post) happens(event func()) {
	p.id.quorum.mu.Lock()
	defer p.id.quorum.mu.Unlock()
	event()
	p.stepLocked()
	p.id.changedLocked()
}

// afterLocked has event happen after d, in place of an earlier one.
func (p *post) afterLocked(d time.Duration, event func()) {
	p.stopTimerLocked()
	p.timer = time.AfterFunc(d, func() { p.happens(event) })
}

func (p *post) stopTimerLocked() {
	if p.timer != nil {
		p.timer.Stop()
	}
}

// whenDueLocked calls request if that is due. Otherwise it takes another step then.
func (p *post) whenDueLocked(request func()) {
	if left := time.Until(p.due); left > 0 {
		p.afterLocked(left, func() {})
	} else {
		request()
	}
}

// firstPause is longer than a release needs to reach all servers, usually. Most
// often a server lacks a lease because the last holder still had the lock there.
const firstPause = 4 * time.Millisecond

// soonLocked makes the next request due after the first pause.
func (p *post) soonLocked() {
	p.pauses = backoff.New(firstPause, p.id.ttl)
	p.laterLocked()
}

// laterLocked makes the next request due after a longer pause than the last.
func (p *post) laterLocked() { p.due = time.Now().Add(p.pauses.Next()) }

// at returns the lock on the server.
func (p *post) at() *protocol.Lock { return p.id.lock.at[p.server.number] }

// noteLocked notes what a request may have left.
func (p *post) noteLocked(r protocol.Request, answer protocol.Grant, err error) {
	if isLocal(err) {
		err = nil
	} else if r.Round != 0 { // a script may fail after it has queued the ID
		p.trace.Merge(cleanup.Present)
	}
	p.trace.Merge(cleanup.StateAfter(answer, err))
}

// voteLocked asks for the server's vote on b.
func (p *post) voteLocked(b *ballot) {
	p.asked = b
	subscription, counts := p.server.box.Subscription()
	request, member, shunned, undo := b.Ballot, p.member, p.shunned, p.undo
	request.CheckSubscribed = member != nil && counts
	var vote protocol.Vote
	var tells bool
	p.sendLocked(func() (err error) {
		vote, err = p.ask(request, shunned)
		if err == nil && vote.Refused() && member != nil {
			tells = member.OnRefusal(vote.Grant, subscription)
		}
		return err
	}, func(err error) {
		p.noteLocked(b.Request, vote.Grant, err)
		switch {
		case vote.Granted:
			p.granted, p.undo = b.Token, b.concession(vote)
			p.due, p.pauses = time.Time{}, backoff.Backoff{}
		case vote.Held:
			p.returnLaterLocked(vote.LastToken)
		case err == nil && vote.Refused():
			p.refused, p.tells = true, tells
			if p.undo == undo { // else a hand-off has overtaken the refusal
				p.undo = nil
			}
		}
		p.retryIfLateLocked(b, vote)
		b.count(answer{p.server, vote, err})
	})
}

// retryIfLateLocked wakes the waiter if vote shows that b gave up too early. The concession
// is put off, because the next ballot would have to wait a long round trip for it.
func (p *post) retryIfLateLocked(b *ballot, vote protocol.Vote) {
	if x := p.id; x.want == waits && x.ballot == b && b.Round > 0 && b.countLate(vote) {
		p.due = time.Now().Add(splitTimeout)
		x.wakeSoonLocked()
	}
}

// concedeLocked gives back a vote that is of no use. A waiter keeps its place.
func (p *post) concedeLocked() {
	c, revocable := p.undo, p.revocable
	p.granted, p.handedOff, p.revocable = 0, withdrawn, max(revocable, c.Only)
	p.sendLocked(func() error {
		return p.server.do(context.Background(), bound(c.TTL), func(ctx context.Context) error {
			return p.at().ReturnVote(ctx, *c)
		})
	}, func(err error) {
		if err == nil && p.asked.Round == 0 && p.trace == cleanup.Present {
			p.trace = cleanup.Clean
		}
		if !protocol.IsReleaseDone(err) {
			p.laterLocked()
		} else if p.undo == c {
			p.undo = nil
		}
		if protocol.KindOf(err) != protocol.KindNone && !isLocal(err) && send.IsUnanswered(err) {
			p.trace, p.shunned = cleanup.Unknown, time.Now().Add(cleanup.LateRequestWindow)
		} else {
			p.revocable = revocable
		}
	})
}

// refillLocked gives the server what is left of a lease that a majority granted.
func (p *post) refillLocked() {
	r, shunned := p.id.lease, p.shunned
	left := max(inMilliseconds(time.Until(p.id.expires)), time.Millisecond)
	b := protocol.Ballot{Token: r.Token, Request: protocol.Request{
		ID: r.ID, Mode: r.Mode, TTL: left, Round: protocol.RepairRound,
	}}
	p.granted, p.missed = p.id.token, false // a renewal may be missed meanwhile
	p.record.refilled = p.id.checks.latest
	var vote protocol.Vote
	p.sendLocked(func() (err error) {
		vote, err = p.ask(b, shunned)
		return err
	}, func(err error) {
		p.noteLocked(b.Request, vote.Grant, err)
		p.missed = p.missed || !vote.Granted
		p.laterLocked()
	})
}

const errLostConcession = local("an unanswered request to return its vote may still run")

// ask sends the server a ballot, unless that is a reader's and the server is shunned. It asks
// again if the server has another memory by now, and once if its connection broke soon.
func (p *post) ask(b protocol.Ballot, shunned time.Time) (vote protocol.Vote, err error) {
	if b.Mode == protocol.Read && time.Now().Before(shunned) {
		return vote, errLostConcession
	}
	for tries, stray := 1, false; ; tries++ {
		vote = protocol.Vote{Grant: protocol.Grant{MayRunLate: stray}}
		if tries > mostTries {
			return vote, errUnsettled
		}
		if b.Epoch, err = p.id.quorum.memoryFor(p.server, b); err != nil {
			return vote, err
		}
		sent := time.Now()
		err = p.server.do(context.Background(), bound(b.TTL), func(ctx context.Context) (err error) {
			vote, err = p.at().Vote(ctx, b) // the client's time-outs end it
			return err
		})
		p.id.quorum.clock.heard(p.server.number, vote.Now, sent)
		broke := send.IsUnanswered(err) && !isLocal(err) && !send.IsNotSent(err) && !protocol.IsPermanent(err)
		switch vote.MayRunLate = stray; {
		case vote.EpochChanged:
			p.server.forgets()
		case broke && tries == 1 && time.Since(sent) <= bound(b.TTL)/2:
			stray = true
			<-time.After(backoff.Min) // the server is left alone for so long
		default:
			return vote, err
		}
	}
}
