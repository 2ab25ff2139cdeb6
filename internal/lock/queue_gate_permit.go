package lock

import (
	"container/list"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/claim"
)

// A permit is one acquisition of a gate, from its first request to its release. The gate's mutex
// guards it.
type permit struct {
	gate   *gate
	number uint64                      // among the permits that the gate has requested
	asker  atomic.Pointer[CallOptions] // like Lock.asker

	state   permitState
	since   time.Time     // when the state began, in real time
	element *list.Element // in the gate's list for the state

	// Until it is granted.
	claim     *claim.Claim // nil once that is over
	try       *waiter      // the try that gets the result; if nil, the gate's first waiter does
	followUps *followUps   // not nil while its first request is one of these
	position  int64        // in the Redis queue, as of the last sortLocked
	last      lastResult
	watchdog  watchdog
	enclosing *section // of the asker's call

	// From then on. These do not change.
	grant    *grant
	replaced <-chan struct{} // if not nil, closed when an ID with an old limit has been released
}

type permitState int

const (
	ended      permitState = iota // in no list
	trying                        // the request of a try is in flight
	requesting                    // the first request for a waiter is in flight
	queued                        // that request was refused or failed, and is being retried
	held                          // by a goroutine that will release this very permit
	pooled                        // by a caller of Acquire, so any Release may take it
	ending                        // its release, or a request that nobody needs, is in flight

	permitStates
)

// permitLists has a list of permits for each state, oldest first.
type permitLists [permitStates]list.List

// count returns the number of permits in any of the states.
func (l *permitLists) count(states ...permitState) (n int) {
	for _, s := range states {
		n += l[s].Len()
	}
	return n
}

// oldest returns the oldest permit in the first of the states that has one, or nil.
func (l *permitLists) oldest(states ...permitState) *permit {
	for _, s := range states {
		if e := l[s].Front(); e != nil {
			return e.Value.(*permit)
		}
	}
	return nil
}

// newest returns the newest permit in the state, or nil.
func (l *permitLists) newest(s permitState) *permit {
	if e := l[s].Back(); e != nil {
		return e.Value.(*permit)
	}
	return nil
}

// moveLocked changes the state of p.
func (g *gate) moveLocked(p *permit, to permitState) {
	if p.element != nil {
		g.permits[p.state].Remove(p.element)
	}
	delete(g.toExtend, p)
	if p.followUps != nil {
		p.followUps.endOneLocked()
		p.followUps = nil
	}
	p.since = time.Now()
	p.state = to
	p.element = nil
	if to != ended {
		p.element = g.permits[to].PushBack(p)
	}
}

// requestLocked starts the request for a new permit, at the position of f in the Redis
// queue, or at its end if f is nil. Client hooks see w's context.
func (g *gate) requestLocked(w *waiter, f *followUps) {
	g.sent++
	p := &permit{gate: g, number: g.sent}
	p.askFor(w)
	if w.try {
		p.try = w
		w.permit = p
		g.moveLocked(p, trying)
	} else {
		g.moveLocked(p, requesting)
	}
	if f != nil {
		p.followUps = f
		f.sent++
	}
	p.newClaimLocked(w.ctx)
	if !w.try { // a try has a timeout
		p.startWatchdogLocked()
	}
}

// askFor has the problems of p's wait logged as those of w.
func (p *permit) askFor(w *waiter) {
	p.asker.Store(w.opts)
	p.enclosing = w.enclosing
}

func (p *permit) reporter() reporter {
	return reporter{cfg: p.gate.cfg, opts: p.asker.Load(), key: p.gate.backend.Key()}
}

// isRefused reports whether p waits in Redis because its last request was refused.
func (p *permit) isRefused() bool { return p.state == queued && p.last.err == nil }

// findsFull reports whether all permits were held at that time.
func (p *permit) findsFull() bool { return p.isRefused() && p.last.refusal.Permits >= p.gate.limit }
