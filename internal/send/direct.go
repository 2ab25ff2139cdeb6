package send

import (
	"context"
	"errors"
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
	d := &direct{client: client.(redis.UniversalClient), naming: &naming.known, owner: owner}
	switch c := Underlying(client).(type) {
	case *redis.Client:
		d.single = c
	case *redis.ClusterClient:
		d.cluster = c
	}
	d.fallback = newPipeline(d, d.sendPipelined)
	return d
}

// A direct implements Client.
type direct struct {
	client redis.UniversalClient // the user's client, which sends the commands
	owner  any                   // see NewClient

	// The Underlying client, by type. Both are nil if it is of another type.
	single  *redis.Client
	cluster *redis.ClusterClient

	fallback   *Pipeline    // used while the connection pool is exhausted
	replyState atomic.Int32 // neverReplied, repliedEarlier or repliedLast
	scripts    sync.Map     // hashes of the scripts sent so far; see FirstRun
	dials      throttle     // see Unreachable
	drops      throttle     // see DropIdle

	naming              *atomic.Pointer[naming] // see learnNaming; holds nil until it is known
	unprefixedPipelines atomic.Pointer[bool]    // see pipelinesLackPrefix; nil until it is known
}

// Values of direct.replyState.
const (
	neverReplied   int32 = iota // no command has had a reply
	repliedEarlier              // some command had a reply, but not the last
	repliedLast                 // the last command had a reply
)

func (d *direct) Client() Client { return d }

func (d *direct) Send(ctx context.Context, c Command) Result {
	switch {
	case d.poolExhausted(c.key()):
		return d.fallback.Send(ctx, c)
	case c.ReplicaWait != nil:
		return d.sendPipelined(ctx, c)
	}
	var r Result
	r.Err = d.roundTrip(ctx, func(ctx context.Context) error {
		r = d.process(ctx, c)
		return r.Err
	})
	if errors.Is(r.Err, redis.ErrPoolExhausted) { // the pool ran out after the check above
		return d.fallback.Send(ctx, c)
	}
	return r
}

func (d *direct) SendAsync(
	ctx context.Context, c Command, delay time.Duration, done func(Result),
) {
	if d.poolExhausted(c.key()) {
		d.fallback.SendAsync(ctx, c, delay, done)
		return
	}
	callSend(func() Result { return d.Send(ctx, c) }, done)
}

// sendPipelined sends c in a pipeline of its own.
func (d *direct) sendPipelined(ctx context.Context, c Command) Result {
	var r Result
	r.Err = d.roundTrip(ctx, func(ctx context.Context) error {
		if c.ReplicaWait != nil && d.cluster != nil {
			r = d.sendToMaster(ctx, c)
		} else {
			r = d.pipeline(ctx, d.clientFor(ctx), []Command{c}, c.ReplicaWait.list())[0]
		}
		return r.Err
	})
	return r
}

// Batch sends commands in one pipeline, and returns their results.
func (d *direct) Batch(ctx context.Context, commands []Command) []Result {
	if len(commands) == 0 {
		return nil
	}
	var results []Result
	_ = d.withTopologyTimeout(ctx, func(ctx context.Context) error {
		results = d.pipeline(ctx, d.client, commands, nil)
		return nil
	})
	return results
}

// roundTrip runs send and records whether the server replied.
func (d *direct) roundTrip(ctx context.Context, send func(context.Context) error) error {
	err := ErrExited
	finish := d.reloadIfUnanswered()
	defer func() { // also runs if a hook exits the goroutine
		finish(err)
		d.recordReply(err)
	}()
	if d.single != nil {
		err = d.skipReplicas(ctx, send)
		return err
	}
	err = d.withTopologyTimeout(ctx, send)
	if d.isClosedCluster(err) {
		err = redis.ErrClosed
	}
	return err
}

// process sends c through the client's Process method.
func (d *direct) process(ctx context.Context, c Command) Result {
	if !c.checksKeys() {
		return d.processCmd(ctx, c.build(ctx, naming{}))
	}
	n, err := d.learnNaming(ctx, c.key(), c.Retry)
	if err != nil {
		return Result{Err: NotSent(err)}
	}
	return d.processCmd(ctx, c.build(ctx, n))
}

func (d *direct) processCmd(ctx context.Context, cmd *scriptCmd) Result {
	client := d.clientFor(ctx)
	return resultOf(cmd, Guard(func() error { return client.Process(ctx, cmd) }))
}

// pipeline sends commands in one pipeline of via, followed by one WAIT for all
// of waits. If pipelines would skip the hook that prefixes keys, it sends the
// commands one by one, except that a WAIT needs the pipeline: then scripts refuse.
func (d *direct) pipeline(
	ctx context.Context, via redis.Cmdable, commands []Command, waits []*ReplicaWait,
) []Result {
	key := commands[0].key()
	oneByOne := false
	n, err := d.learnNaming(ctx, key, Once)
	if err == nil && len(waits) == 0 {
		oneByOne, err = d.pipelinesLackPrefix(ctx, key, n)
	}
	switch {
	case IsUnanswered(err) || err != nil && len(waits) > 0:
		return notSent(err, commands)
	case oneByOne || err != nil: // the error may concern only the first command's key
		return d.processEach(ctx, commands, nil)
	}
	return exec(ctx, via, n, commands, waits)
}

// processEach sends commands one by one through Process, and stops when one
// gets no reply. It also stops if the first gets READONLY, because the whole batch
// is then repeated. Once ready is closed, it pipelines the rest.
func (d *direct) processEach(
	ctx context.Context, commands []Command, ready <-chan struct{},
) (results []Result) {
	for i, c := range commands {
		select {
		case <-ready:
			return append(results, d.pipeline(ctx, d.client, commands[i:], nil)...)
		default:
		}
		r := d.process(ctx, c)
		results = append(results, r)
		if IsUnanswered(r.Err) || redis.IsReadOnlyError(results[0].Err) {
			return append(results, notSent(r.Err, commands[i+1:])...)
		}
	}
	return results
}

// notSent returns the results of commands that were not sent because of err.
func notSent(err error, commands []Command) []Result {
	return slices.Repeat([]Result{{Err: NotSent(err)}}, len(commands))
}

// exec is like pipeline, but takes the client's naming and always uses a pipeline.
func exec(
	ctx context.Context, via redis.Cmdable, n naming, commands []Command, waits []*ReplicaWait,
) []Result {
	cmds := make([]redis.Cmder, len(commands), len(commands)+1)
	for i := range commands {
		cmds[i] = commands[i].build(ctx, n)
	}
	wait := waitCmd(ctx, waits)
	if wait != nil {
		cmds = append(cmds, wait)
		via = withWaitTimeout(via, waits)
	}
	err := Guard(func() error {
		pipe := via.Pipeline()
		for _, cmd := range cmds {
			_ = pipe.Process(ctx, cmd) // only queues the command
		}
		_, err := pipe.Exec(ctx)
		return err
	})
	results := make([]Result, len(commands))
	for i := range results {
		results[i] = resultOf(cmds[i].(*scriptCmd), err)
	}
	for _, c := range waits {
		c.acked, c.err = wait.Result()
	}
	return results
}

// recordReply updates replyState after a command finished with err.
func (d *direct) recordReply(err error) {
	state := repliedLast
	if IsUnanswered(err) {
		state = min(d.replyState.Load(), repliedEarlier)
	}
	if d.replyState.Load() != state {
		d.replyState.Store(state)
	}
}
