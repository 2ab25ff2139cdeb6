package send

import (
	"time"

	"github.com/warlock-go/warlock/internal/driver"
)

// Pooled connections can be bad although new ones work: a load balancer has forgotten them, an idle
// timeout has closed them, or they lead to a former master. go-redis finds that out one connection
// at a time, and a lease has few attempts at a renewal. One rule covers all three:
//
//  1. A pool is suspect if a reply is overdue while a new connection answers (overdue.go), or if
//     two connections in a row are closed or read-only (broken.go).
//  2. A sweep then probes all idle connections at once, and go-redis closes those that fail.
//  3. The requests are sent again (resend.go).

// A sweepState is what a node knows about its sweeps for one symptom.
type sweepState struct {
	cleanAt time.Time  // when the last one began that has taken the idle connections
	held    []*request // they wait for the one that is running
}

// holdLocked has r wait for a sweep, which takes a few milliseconds.
func (n *node) holdLocked(r *request, symptom driver.Symptom) {
	s := &n.sweeps[symptom]
	s.held = append(s.held, r)
	if len(s.held) == 1 {
		// Nothing shows that the server is prompt, so the probes get the client's whole ReadTimeout.
		go n.sweep(driver.Probe{Server: n.server, Symptom: symptom, Key: r.key()}, 0, time.Now())
	}
}

// sweep performs steps 2 and 3, which have been due since began.
func (n *node) sweep(p driver.Probe, timeout time.Duration, began time.Time) {
	n.client.Sweep(p, timeout, n.addProbes)
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	held := n.sweeps[p.Symptom].held
	n.sweeps[p.Symptom] = sweepState{cleanAt: began}
	n.client.requeueLocked(held)
	n.watchLocked()
	n.advanceLocked()
}

// addProbes counts the connections for pipelines that a sweep takes or gives back.
func (n *node) addProbes(count int) {
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	n.connections.probes += count
	n.advanceLocked()
}
