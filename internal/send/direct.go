package send

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// NewClient returns a Client for a Redis that has passed [Check]. All Clients of one Redis must
// get the same naming. The Client keeps owner, which may be nil, from being garbage collected.
//
//go:noinline
func NewClient(client Redis, naming *Naming, owner any) Client {
	d := &direct{
		client: client.(redis.UniversalClient), naming: &naming.known, owner: owner,
		maxDelay: maxBatchDelay, nodes: make(map[*redis.Client]*node),
	}
	switch c := Underlying(client).(type) {
	case *redis.Client:
		d.single = c
	case *redis.ClusterClient:
		d.cluster = c
	}
	return d
}

// A direct implements Client.
type direct struct {
	client redis.UniversalClient // the user's client, which sends the commands
	owner  any                   // see NewClient

	// The Underlying client, by type. Both are nil if it is of another type.
	single  *redis.Client
	cluster *redis.ClusterClient

	scripts  sync.Map        // hashes of the scripts sent so far; see FirstRun
	dials    throttle        // see Unreachable
	readOnly readOnlyLimiter // used only for a single server

	hadOwnError atomic.Bool // a command has failed with what may be a hook's error; see mayRefuse

	naming              *atomic.Pointer[naming] // see learnNaming; holds nil until it is known
	unprefixedPipelines atomic.Pointer[bool]    // see pipelinesLackPrefix; nil until it is known

	// mu guards the following, and all nodes with their queues, flights and requests.
	mu       sync.Mutex
	nodes    map[*redis.Client]*node
	maxDelay time.Duration // maxBatchDelay, except in tests
}

func (d *direct) Client() Client { return d }

func (d *direct) Send(ctx context.Context, c Command) Result { return d.send(ctx, c, nil) }

func (d *direct) SendAsync(
	ctx context.Context, c Command, delay time.Duration, done func(Result),
) {
	if c.ReplicaWait != nil && !c.Bulk {
		delay = 0
	}
	c.Lane = renewal
	r := &request{Command: c, ctx: ctx, callback: done}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.queueLocked(r).submitLocked(r, delay)
}

// Batch sends commands together, and returns their results.
func (d *direct) Batch(ctx context.Context, commands []Command) (results []Result) {
	var requests []*request
	for _, c := range commands {
		requests = append(requests, &request{Command: c, ctx: ctx, done: make(chan struct{})})
	}
	d.submitAll(requests)
	for _, r := range requests {
		<-r.done
		results = append(results, r.result)
	}
	return results
}

// submit passes r, which has come through p if that is not nil, to its queue or its BatchGroup. It
// returns the next tick of r's node, or nil.
func (d *direct) submit(r *request, p *Pipeline) (tick <-chan struct{}) {
	if p != nil {
		r.pipeline = p
		r.Bulk = p.requests.Add(1) > softLimit
		if g := batchGroupOf(r.ctx); g != nil {
			g.add(d, r)
			return nil
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	q := d.queueLocked(r)
	q.submitLocked(r, math.MaxInt64)
	return q.node.tick
}

// submitAll queues requests that need not wait for others.
func (d *direct) submitAll(requests []*request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range requests {
		if !r.finished {
			r.grouped = true
			q := d.queueLocked(r)
			q.pace.onArrival(q.ordinaryLocked())
			q.pushLocked(r)
			q.due = true
		}
	}
	d.advanceLocked()
}

// advanceLocked starts the flights that may start, to any server.
func (d *direct) advanceLocked() {
	for _, n := range d.nodes {
		n.advanceLocked()
	}
}

// queueLocked returns the queue for r.
func (d *direct) queueLocked(r *request) *queue {
	server := d.serverOf(r.key())
	n := d.nodes[server]
	if n == nil {
		maps.DeleteFunc(d.nodes, func(_ *redis.Client, n *node) bool { return n.isUnusedLocked() })
		n = newNode(d, server)
		d.nodes[server] = n
	}
	return n.queueLocked(r.ReplicaWait)
}

// AfterAbandoned calls f on a new goroutine whenever one of the flights ends that now have a
// command for id. A copy of that has had a reply, but it may still take the lock after id was
// released.
func (d *direct) AfterAbandoned(id string, f func()) {
	hasID := func(r *request) bool { return r.finished && len(r.Args) > 0 && r.Args[0] == id }
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, n := range d.nodes {
		for _, flight := range n.flights {
			if slices.ContainsFunc(flight.requests, hasID) {
				flight.after = append(flight.after, f)
			}
		}
	}
}
