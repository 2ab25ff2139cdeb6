package send

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Pipeline is a Sender that sends the commands of many goroutines together,
// in pipelines of their client. A pipeline of a cluster ends with its slowest
// node, so each batch has the commands of one server. Its methods may be called
// concurrently.
//
// The first softLimit concurrent commands to a server go at once, each by itself.
// Later commands wait until fewer than softLimit batches are in flight and they are
// about as many as the commands in those, and then go together. So batches grow with
// the load, and the server works on one half of the commands while the client prepares
// the other. (This is a variant of Nagle's algorithm, RFC 896.)
//
// A slow or dead connection holds up no other command: a command that has
// waited for linger goes on another connection. Up to hardLimit commands and
// batches are under way.
//
// In a batch, commands with a Part go by one script where they can: see Joint. The
// commands of a Gathering wait for each other, however few are under way.
// Commands for which no caller waits are patient, also if nothing is under way.
//
// Each batch has a goroutine of its own. So a caller that waits for an answer
// may leave, and a caller that need not wait costs no goroutine.
type Pipeline struct {
	direct *direct       // of the client
	alone  alone         // sends a command that goes by itself
	linger time.Duration // the longest time for which a command waits for others

	mu    sync.Mutex // guards lanes
	lanes map[route]*lane
}

// An alone sends one command as Send does.
type alone func(context.Context, Command) Result

// A route is what the commands of a lane have in common. Commands that want copies go
// apart from others: an unlock does not wait for replicas.
type route struct {
	server *redis.Client // nil: the client does not say which servers it has
	copied bool
}

// A server answers all commands at once that it has read at once. So few large
// batches leave the server idle while the client makes the next one, and many
// small batches cost both sides more system calls. With 256 goroutines on two
// cores, these limits kept both sides the busiest (the case "keys" in bench).
const (
	softLimit = 4                     // commands and batches under way at which others wait
	hardLimit = 32                    // the same, for commands that have waited for linger
	maxJoint  = 64                    // commands in a script
	maxBatch  = 2 * maxJoint          // commands in a batch
	maxAtOnce = 16 * maxJoint         // commands in a batch of requests that were gathered
	linger    = 10 * time.Millisecond // of a Pipeline
)

// NewPipeline returns a pipeline of client, in which nothing is under way.
func NewPipeline(client redis.UniversalClient) *Pipeline {
	d := directOf(client)
	return newPipeline(d, d.Send)
}

func newPipeline(d *direct, alone alone) *Pipeline {
	return &Pipeline{direct: d, alone: alone, linger: linger, lanes: make(map[route]*lane)}
}

// Client returns the client.
func (p *Pipeline) Client() redis.UniversalClient { return p.direct.client }

// HonorsDeadline reports what the client does: a batch is waited for until the
// deadline in any case.
func (p *Pipeline) HonorsDeadline() bool { return p.direct.HonorsDeadline() }

// Send waits for a command that goes in a batch until the deadline of ctx. If ctx
// ends before the command is sent, it never is, and Send returns at once.
func (p *Pipeline) Send(ctx context.Context, c Command) Result {
	l, err := p.lane(ctx, c)
	if IsPanic(err) {
		return Result{Err: err}
	} else if err != nil {
		return p.alone(ctx, c)
	}
	var r *request
	if g := gatheringOf(ctx); g != nil {
		r = &request{Command: c, ctx: ctx, answered: make(chan struct{})}
		g.add(l, r)
	} else if r = l.enqueue(ctx, c); r == nil {
		defer l.done(1)
		return p.alone(ctx, c)
	}
	if err := l.await(r); err != nil {
		return Result{Err: err}
	}
	// The client would have retried a command that went by itself.
	err = r.result.Err
	if wrongServer(err) || IsUnanswered(err) && !IsHookFailure(err) && c.Retry == Repeatable && ctx.Err() == nil {
		return p.alone(ctx, c)
	}
	return r.result
}

// SendAsync does not repeat a command that was not answered. It follows a
// command only to the server that the answer names.
func (p *Pipeline) SendAsync(
	ctx context.Context, c Command, patience time.Duration, done func(Result),
) {
	l, err := p.lane(ctx, c)
	if err != nil {
		go callSend(func() Result { return p.alone(ctx, c) }, done)
		return
	}
	l.enqueueLater(&request{Command: c, ctx: ctx, later: done}, min(patience, p.linger))
}

// lane returns the lane to the server of c, or an error if a cluster does not name one.
func (p *Pipeline) lane(ctx context.Context, c Command) (_ *lane, err error) {
	server := p.direct.serverOf(c.key())
	if server == nil && p.direct.cluster != nil {
		if server, err = p.direct.masterOf(ctx, c.key()); err != nil {
			return nil, err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r := route{server, c.ReplicaWait != nil}
	l := p.lanes[r]
	if l == nil {
		for old, l := range p.lanes { // the server of an idle lane may be gone
			if l.idle() {
				delete(p.lanes, old)
			}
		}
		l = &lane{direct: p.direct, server: server, alone: p.alone, linger: p.linger}
		p.lanes[r] = l
	}
	return l, nil
}

// wrongServer reports whether err says that the server has not carried out a
// command: another server has its key, or it is not the master, or not ready.
func wrongServer(err error) bool {
	_, moved := redis.IsMovedError(err)
	_, asked := redis.IsAskError(err)
	return moved || asked || errors.Is(err, redis.ErrClosed) ||
		redis.IsReadOnlyError(err) || redis.IsMasterDownError(err) || redis.IsClusterDownError(err) ||
		redis.IsTryAgainError(err) || redis.IsLoadingError(err)
}
