package warlocktest

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
)

// servers counts this process's servers, to give each a unique address.
var servers atomic.Uint32

// connect makes the server reachable until the test ends, and instruments the
// locks that use it. The function before runs ahead of each request.
func (r *Redis) connect(before func()) {
	// Use an IP address: go-redis would resolve a name, which is fatal in a bubble.
	n := servers.Add(1) + 1<<16
	r.addr = fmt.Sprintf("127.%d.%d.%d:6379", byte(n>>16), byte(n>>8), byte(n))
	r.network = newNetwork(r.server, before)
	r.t.Cleanup(r.network.close)
	r.t.Cleanup(lock.AddInstrument(r.addr, r.clock, r.instrument))
}

// instrument makes a new lock report its events and, if it uses a fake clock, its
// timers and pending work.
func (r *Redis) instrument(o lock.Options, ttl time.Duration) lock.Options {
	o.Observers = append(slices.Clip(o.Observers), r.observe)
	if r.clock == nil {
		return o
	}
	o.ShortReleases = true // they wait in real time
	if o.Clock == lock.RealClock {
		if !o.NoRenewal {
			o.Observers = append(o.Observers, r.unclocked.observer(r.clock, ttl))
		}
		return o
	}
	o.Clock = trackedClock{o.Clock, r, ttl}
	if other := o.Track; other != nil { // a quorum lock reports to every server
		o.Track = func() func() {
			otherDone, done := other(), r.work.begin()
			return func() { otherDone(); done() }
		}
	} else {
		o.Track = r.work.begin
	}
	return o
}

func (r *Redis) observe(_ context.Context, e lock.Event) {
	if e.Kind != lock.Renewed {
		r.sawEvent.Store(true)
	}
	switch {
	case e.Kind == lock.Waiting:
		r.waiters.add(e.Key, 1)
	case e.Waited: // the call acquired the lock or gave up
		r.waiters.add(e.Key, -1)
	}
}
