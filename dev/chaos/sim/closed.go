package sim

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/warlock-go/warlock"
)

// Some runs have the connections of a managed Redis: a dial takes several round trips, and the
// server or a proxy closes pooled connections. As with TLS, go-redis cannot peek at a link's
// socket, so it finds out only by sending a request.

const (
	closedOneOf      = 8 // one in this many ordinary seeds without a quorum has such connections
	closedStaleOneOf = 2 // and one in this many from FirstStale on

	// The first seeds of each range have none, and this random stream picks none of the higher
	// fixed seeds that were chosen for something else.
	firstClosedSeed = 10_000
	closedStream    = 101
)

// drawDials gives one in oneOf plans slow dials. It returns their random source, or else nil.
func (p *Plan) drawDials(oneOf int) *rand.Rand {
	r := rand.New(rand.NewPCG(p.Seed, closedStream))
	if p.Seed%FirstAdversary < firstClosedSeed || r.IntN(oneOf) != 0 {
		return nil
	}
	p.DialTrips = 2 + r.IntN(3) // TCP, up to two for TLS, and HELLO
	return r
}

// drawClosedPools closes full pools in some ordinary plans, often instead of their other faults.
// Like drawStalePools, it leaves quorums out.
func (p *Plan) drawClosedPools() {
	if p.Quorum {
		return
	}
	r := p.drawDials(closedOneOf)
	if r == nil {
		return
	}
	if r.IntN(3) == 0 || p.Faults == nil {
		p.Faults = nil
		p.Releases = 0
	}
	p.Pool = pick(r, 3, 10, 30)
	at := time.Duration(r.Int64N(int64(p.span())))
	p.addStaleFault(pick(r, Close, Reset), at, pick(r, AllSlots, r.IntN(p.Processes)))
}

// drawClosedStale redraws the faults of some Stale plans, mostly as Close and Reset.
func (p *Plan) drawClosedStale() {
	r := p.drawDials(closedStaleOneOf)
	if r == nil {
		return
	}
	if r.IntN(2) == 0 { // too few requests to use up the dead connections
		p.Processes = 1
		p.Goroutines = 1 + r.IntN(2)
		p.Ops = 3
	}
	if d := pick[time.Duration](r, 0, 1, 5, 25) * time.Millisecond; d > 0 {
		p.Distances = slices.Repeat([]time.Duration{d}, p.Sites)
	}
	p.Faults = nil
	p.drawStaleFaults(r, Close, Close, Close, Reset, Reset, Reset, Move, Drop)
}

// dialTime returns how long a dial to the farthest server takes.
func (p *Plan) dialTime() time.Duration {
	return time.Duration(p.DialTrips) * (roundTrip + 2*p.farthest())
}

// onlyCloses reports whether closed or reset links are the plan's only faults.
func (p *Plan) onlyCloses() bool {
	other := func(f Fault) bool { return f.Kind != Fill && f.Kind != Close && f.Kind != Reset }
	delays := func(c Crowd) bool { return c.Delay > 0 }
	return (p.has(Close) || p.has(Reset)) && p.Releases == 0 &&
		!slices.ContainsFunc(p.Faults, other) && !slices.ContainsFunc(p.Crowds, delays)
}

// closeLocked closes the link at the server, as an idle timeout or CLIENT KILL does.
func (l *link) closeLocked() { l.hangUpLocked(io.EOF) }

// forgetLocked makes the next request reset the link, as at a proxy that has forgotten it.
func (l *link) forgetLocked() { l.refusing = true }

// refuses reports whether a request that arrives now is discarded. If so, it resets the link.
func (l *link) refuses() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusing {
		l.hangUpLocked(errReset)
	}
	return l.refusing
}

// hangUpLocked ends the link at the server. The client reads err after the frames in flight.
func (l *link) hangUpLocked(err error) {
	if l.cut || l.blackholed {
		return
	}
	l.refusing = true
	l.remote.End(io.EOF)
	l.last[down] = later(l.last[down], time.Now().Add(l.latencyLocked(nil)))
	l.scheduler.at(l.last[down], func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.recordDisconnectLocked()
		l.cut = true
		l.client.End(err)
	})
}

// checkCallError reports a call that failed only because links were closed or reset. It may find
// the lock busy or run out of time, but not blame Redis, unless it was too short for a reply.
func (a *attempt) checkCallError(err error) {
	p := a.process.plan
	if err == nil || !p.onlyCloses() {
		return
	}
	ended := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
	expected := ended || errors.Is(err, warlock.ErrNotAcquired)
	if a.Unavailable {
		expected = p.hurried(a.Patience)
	}
	if !expected {
		a.RecordProblem("the call failed although new connections work: %v", err)
	}
}

// hurried reports whether a call's time limit is too short for go-redis's own retries, a dial, and
// the requests of a process's first lock.
func (p *Plan) hurried(limit time.Duration) bool {
	const backoffs, trips = 3, 8
	trip := 2*roundTrip + 2*p.farthest() + p.awaitedLag()
	return limit > 0 && limit < backoffs*retryBackoff+p.dialTime()+trips*trip
}
