package quorum

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A release is how an ID leaves all servers.
type release struct {
	ctx   context.Context      // its values go to the hooks of the clients
	used  int64                // the token that the fence goes back to; 0: it stays
	left  func() time.Duration // for how long the lock stays taken; nil: it is free at once
	next  int64                // the token with which servers hand the lock off; 0: they do not
	tally *tally
}

// NewRelease returns the release of id on all servers, as that of [protocol.Lock] is. used
// is the last token that the process used of those that its ID reserved; 0: it reserved none.
// Each server hands the lock off to its first waiter, all with one token. A server that gets
// the lock back later, as a debt, hands it off to nobody.
func (l *Lock) NewRelease(id string, used int64) *protocol.Release {
	return l.newRelease(id, &release{used: used})
}

// NewUncontendedRelease is NewRelease of an ID that used no other token.
func (l *Lock) NewUncontendedRelease(id string) *protocol.Release { return l.NewRelease(id, 0) }

// NewMinHoldRelease returns the release of id after which the lock stays taken for as
// long as left says when a request is sent.
func (l *Lock) NewMinHoldRelease(id string, left func() time.Duration) *protocol.Release {
	return l.newRelease(id, &release{left: left})
}

// newRelease returns a release whose first try has the ID leave all servers by r. Each try waits
// for a majority of them.
func (l *Lock) newRelease(id string, r *release) *protocol.Release {
	var x *ID
	l.quorum.with(id, func(found *ID) { x = found })
	return protocol.NewReleaseFunc(func(ctx context.Context) error {
		if x == nil {
			return protocol.ErrNotHeld
		}
		l.quorum.mu.Lock()
		defer l.quorum.mu.Unlock()
		x.leaveLocked(ctx, r)
		t := x.release.tally
		if err := x.awaitLocked(ctx, bound(x.ttl), t.settled); err != nil {
			t.missing(err)
		}
		if t.answered() && len(t.taken) < l.quorum.majority { // a majority has the lock free
			return nil
		}
		return t.outcome("released it")
	})
}

// End says that id makes no more requests. The servers get back what is left of it.
func (l *Lock) End(id string) {
	l.quorum.with(id, func(x *ID) {
		x.leaveLocked(context.Background(), new(release))
		delete(l.quorum.ids, id)
	})
}

// leaveLocked has x leave all servers by r, unless it leaves them already.
func (x *ID) leaveLocked(ctx context.Context, r *release) {
	if x.want == gone {
		return
	}
	x.release, r.ctx, r.tally = r, context.WithoutCancel(ctx), newTally(x.quorum)
	if x.want == holds { // else nobody would know that the lock is free
		r.next = x.quorum.clock.token(cmp.Or(r.used, x.lease.Token))
	}
	for _, p := range x.posts {
		if p.busy || p.trace != cleanup.Clean {
			p.server.releasing[x.lock.Key()] = p
			p.afterLocked(bound(x.ttl), p.overdueLocked)
		}
	}
	x.wantLocked(gone)
}

// followLocked has p wait for the last release of its lock by this process. So a
// goroutine that has unlocked does not find the lock taken by itself.
func (p *post) followLocked() {
	if before := p.server.releasing[p.id.lock.Key()]; before != nil {
		p.follows, before.followers = true, append(before.followers, p)
	}
}

// dismissLocked lets the followers of p go on.
func (p *post) dismissLocked() {
	p.stopTimerLocked()
	if l := p.id.lock; l != nil && p.server.releasing[l.Key()] == p {
		delete(p.server.releasing, l.Key())
	}
	for _, f := range p.followers {
		f.follows = false
		f.stepLocked()
	}
	p.followers = nil
}

// releaseLocked removes the trace of the ID from the server. It makes one request. If
// more are needed, they are debts: an outage may leave thousands.
func (p *post) releaseLocked() {
	r, trace := p.id.release, p.trace
	if trace == cleanup.Clean {
		if slices.Contains(r.tally.pending, p.server) {
			r.tally.confirm(p.server, protocol.ErrNotHeld)
		}
		p.dismissLocked()
		return
	}
	p.trace = cleanup.Clean
	c := protocol.VoteReturn{Fence: r.used, Next: r.next}
	p.sendLocked(func() error { return p.giveBack(r.ctx, c) }, func(err error) {
		p.releasedLocked(err)
		if !protocol.IsReleaseDone(err) {
			p.oweLocked()
		} else if send.IsHookFailure(err) { // the release may not have been sent
			trace = cleanup.Unknown
		} else if protocol.IsPermanentDenial(err) { // the caller has the error, but the ACL may change
			p.server.box.Releases.Add(p.newDebt(), 0, p.id.ttl, func(error) {})
		}
		p.server.box.Releases.RepeatIfUnknown(trace, p.id.ttl, p.newDebt)
	})
}

// overdueLocked takes in that the server has not answered in time. Its connection may be dead,
// so a release goes by another one.
func (p *post) overdueLocked() {
	if p.busy {
		p.oweLocked()
		p.dismissLocked()
	}
}

// oweLocked has the release repeated until the server answers, or can have nothing any more.
func (p *post) oweLocked() {
	lasts := p.id.ttl
	if left := p.id.release.left; left != nil {
		lasts = max(lasts, left())
	}
	p.repeats = true
	p.server.box.Releases.Add(p.newDebt(), 0, lasts, func(err error) {
		p.happens(func() { p.releasedLocked(err) })
	})
}

func (p *post) newDebt() *protocol.Release {
	return protocol.NewReleaseFunc(func(ctx context.Context) error {
		return p.giveBack(ctx, protocol.VoteReturn{})
	})
}

// releasedLocked counts the answer to a release.
func (p *post) releasedLocked(err error) {
	if p.repeats && errors.Is(err, protocol.ErrNotHeld) { // another request may have released it
		err = nil
	}
	p.id.release.tally.confirm(p.server, err)
}

// giveBack makes one request by which the ID, which is gone, leaves the server.
func (p *post) giveBack(ctx context.Context, c protocol.VoteReturn) error {
	x := p.id
	return p.server.do(ctx, bound(x.ttl), func(ctx context.Context) error {
		if left := x.release.left; left != nil && left() > 0 {
			return p.at().NewMinHoldRelease(x.name, left).Try(ctx)
		}
		memory, votes := x.quorum.memoryOf(p.server)
		if c.ID, c.TTL, c.Epoch = x.name, x.ttl, memory; !votes {
			c.Next = 0
		}
		return p.at().ReturnVote(ctx, c)
	})
}
