package send

import (
	"context"
	"errors"
	"math"
	"math/bits"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Pipeline is a Sender that batches the commands of many goroutines into
// go-redis pipelines. Each batch is for one server, because a cluster pipeline
// is as slow as its slowest node. It is safe for concurrent use.
//
// The first softLimit concurrent commands to a server are sent individually, at
// once. Later commands wait until fewer than softLimit round trips are in flight
// and about as many commands are waiting as are in flight. Batches thus grow
// with the load, and the server works on one half of the commands while the
// client prepares the other. This is a variant of Nagle's algorithm (RFC 896).
//
// A slow or dead connection does not block other commands: after maxDelay they
// are sent on another connection, up to hardLimit concurrent round trips. (They
// pause briefly before they fill the pool for pipelines: see room.go.)
// Renewals and releases may exceed that: see defaultLimits. Commands with a
// WAIT have lower limits, which apply to the whole client: see waitLimits.
//
// Within a batch, commands with a MultiKey are merged where possible.
// Commands in a BatchGroup, and those from SendAsync, wait for others even if
// nothing is in flight. Each batch runs on its own goroutine, so a waiting
// caller can return early and an async caller needs no goroutine.
type Pipeline struct {
	direct   *direct
	sendOne  sendFunc      // sends a command outside a batch
	maxDelay time.Duration // how long a command may wait for a batch to fill

	mu     sync.Mutex // guards queues
	queues map[route]*nodeQueue
}

type sendFunc func(context.Context, Command) Result

// A route identifies a nodeQueue. Commands with a ReplicaWait have their own
// queues, so that no command waits for more replicas than its own, or much longer.
type route struct {
	server   *redis.Client // nil if the client's servers are unknown
	replicas int
	timeout  int // the number of bits in that of the WAIT
}

func routeOf(server *redis.Client, w *ReplicaWait) route {
	if w == nil {
		return route{server: server}
	}
	return route{server: server, replicas: w.Replicas, timeout: bits.Len64(uint64(w.Timeout))}
}

// Redis replies at once to all the commands that it read together. A few large
// batches leave it idle while the client builds the next, and many small ones
// cost both sides more system calls. These limits kept both sides busiest with
// 256 goroutines on two cores (the "keys" case in dev/bench).
const (
	softLimit     = 4                // round trips in flight at which commands start to wait
	hardLimit     = 32               // the same, for commands that have waited for maxDelay
	maxMultiKey   = 64               // commands per MultiKey call
	maxBatch      = 2 * maxMultiKey  // commands per batch
	maxGroupBatch = 16 * maxMultiKey // commands per batch from a BatchGroup

	maxBatchDelay = 10 * time.Millisecond
)

// queueLimits bounds what a nodeQueue has in flight.
type queueLimits struct {
	// The number of round trips in flight at which these must wait.
	soft     int // new commands
	hard     int // commands that have waited for maxDelay
	renewals int // commands from SendAsync
	urgent   int // commands that are Urgent, or in a BatchGroup

	// The number of commands in a batch, below and at the soft limit.
	batch, lateBatch int

	waits bool // the commands have a WAIT, so room.go does not apply
}

// Other calls must not hold back a holder's requests, even if they hang. So renewals have a few
// round trips in reserve, and urgent requests are limited only by their senders. At the soft limit
// the server may be stuck, and each request in a batch pins a goroutine.
var defaultLimits = queueLimits{
	soft: softLimit, hard: hardLimit, renewals: hardLimit + 2*softLimit, urgent: math.MaxInt,
	batch: maxBatch, lateBatch: maxMultiKey,
}

// NewPipeline returns a new [Pipeline] for the client.
func (d *direct) NewPipeline() Sender { return newPipeline(d, d.Send) }

func newPipeline(d *direct, sendOne sendFunc) *Pipeline {
	return &Pipeline{
		direct: d, sendOne: sendOne, maxDelay: maxBatchDelay, queues: make(map[route]*nodeQueue),
	}
}

func (p *Pipeline) Client() Client { return p.direct }

// HonorsDeadline depends only on the client, because the wait for a batch
// always ends at the deadline.
func (p *Pipeline) HonorsDeadline() bool { return p.direct.HonorsDeadline() }

// Send waits for a batched command until ctx's deadline, even if ctx is canceled. If ctx ends
// while the command is still queued, Send returns at once and the command is never sent.
func (p *Pipeline) Send(ctx context.Context, c Command) Result {
	p = p.pipelineFor(&c)
	q, err := p.queueFor(ctx, c)
	if IsPanic(err) {
		return Result{Err: err}
	} else if err != nil {
		return p.sendOne(ctx, c)
	}
	var r *request
	if g := batchGroupOf(ctx); g != nil {
		r = &request{Command: c, ctx: ctx, done: make(chan struct{})}
		g.add(q, r)
	} else {
		r = q.enqueue(ctx, c)
	}
	if r == nil {
		defer q.finish(1)
		return p.sendOne(ctx, c)
	}
	if err := q.await(r); err != nil {
		r.obsolete.Store(!c.Urgent)
		return Result{Err: err}
	}
	if p.worthSendingAlone(ctx, &c, r.result.Err) {
		return p.sendOne(ctx, c)
	}
	return r.result
}

// worthSendingAlone reports whether c, which has failed with err in a batch, might have fared
// better by itself, because go-redis would have retried it. Each such command needs a connection.
func (p *Pipeline) worthSendingAlone(ctx context.Context, c *Command, err error) bool {
	switch {
	case IsWrongKeys(err): // perhaps the fault of another command, whose context the batch used
		return true
	case IsStillReadOnly(err):
		return false
	case isNotReady(err) && p.direct.single != nil:
		return c.Retry == Repeatable
	case wrongServer(err):
		return true
	}
	return IsUnanswered(err) && !IsHookFailure(err) && c.Retry == Repeatable && ctx.Err() == nil
}

// SendAsync does not retry an unanswered command. It only follows MOVED replies.
func (p *Pipeline) SendAsync(
	ctx context.Context, c Command, delay time.Duration, done func(Result),
) {
	p = p.pipelineFor(&c)
	q, err := p.queueFor(ctx, c)
	if err != nil {
		go callSend(func() Result { return p.sendOne(ctx, c) }, done)
		return
	}
	q.enqueueAsync(&request{Command: c, ctx: ctx, callback: done}, min(delay, p.maxDelay))
}

// pipelineFor returns p, or the client's shared Pipeline if c has a WAIT.
func (p *Pipeline) pipelineFor(c *Command) *Pipeline {
	if c.ReplicaWait != nil {
		return p.direct.shared
	}
	return p
}

// queueFor returns the queue for c's server. It fails if a cluster names none.
func (p *Pipeline) queueFor(ctx context.Context, c Command) (_ *nodeQueue, err error) {
	server := p.direct.serverOf(c.key())
	if server == nil && p.direct.cluster != nil {
		if server, err = p.direct.masterOf(ctx, c.key()); err != nil {
			return nil, err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r := routeOf(server, c.ReplicaWait)
	q := p.queues[r]
	if q == nil {
		for old, q := range p.queues { // an idle queue's server may be gone
			if q.idle() {
				delete(p.queues, old)
			}
		}
		q = &nodeQueue{direct: p.direct, server: server, sendOne: p.sendOne, maxDelay: p.maxDelay}
		q.pipelinesAll = p == p.direct.shared
		q.limits = defaultLimits
		if c.ReplicaWait != nil && server != nil {
			q.limits = waitLimits(server)
		}
		q.credits = make(map[*MultiKey]int64)
		p.queues[r] = q
	}
	return q, nil
}

// wrongServer reports whether err means that the server did not run a command
// because another node has its key, or it is not the master, or it is not ready.
func wrongServer(err error) bool {
	_, moved := redis.IsMovedError(err)
	_, asked := redis.IsAskError(err)
	return moved || asked || errors.Is(err, redis.ErrClosed) || errors.Is(err, errConnClosed) ||
		redis.IsReadOnlyError(err) || isNotReady(err)
}

func isNotReady(err error) bool {
	return redis.IsLoadingError(err) || redis.IsMasterDownError(err) ||
		redis.IsClusterDownError(err) || redis.IsTryAgainError(err)
}
