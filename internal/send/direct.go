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
		d.hasHooks = hookReader(c)
	case *redis.ClusterClient:
		d.cluster = c
	}
	d.shared = newPipeline(d, d.sendPipelined)
	return d
}

// A direct implements Client.
type direct struct {
	client redis.UniversalClient // the user's client, which sends the commands
	owner  any                   // see NewClient

	// The Underlying client, by type. Both are nil if it is of another type.
	single  *redis.Client
	cluster *redis.ClusterClient

	// For a single server: see unwatchedClient.
	hasHooks func() bool
	hookless atomic.Pointer[redis.Client]

	shared     *Pipeline    // for commands with a WAIT or Bulk, and all if the pool is exhausted
	replyState atomic.Int32 // neverReplied, repliedEarlier or repliedLast
	latency    atomic.Int64 // of the last reply without a WAIT, as a time.Duration
	scripts    sync.Map     // hashes of the scripts sent so far; see FirstRun
	dials      throttle     // see Unreachable
	unwatched  unwatchedLimiter
	checks     poolChecks
	abandoned  abandonedCalls
	readOnly   readOnlyLimiter // used only for a single server

	naming              *atomic.Pointer[naming] // see learnNaming; holds nil until it is known
	unprefixedPipelines atomic.Pointer[bool]    // see pipelinesLackPrefix; nil until it is known

	namingRequest atomic.Pointer[namingRequest] // see awaitNamingRequest; nil if none is running
}

// Values of direct.replyState.
const (
	neverReplied   int32 = iota // no command has had a reply
	repliedEarlier              // some command had a reply, but not the last
	repliedLast                 // the last command had a reply
)

func (d *direct) Client() Client { return d }

func (d *direct) Send(ctx context.Context, c Command) Result {
	if c.ReplicaWait != nil || c.Bulk && d.batchesWell(c.key()) || d.poolExhausted(c.key()) {
		return d.shared.Send(ctx, c)
	}
	var r Result
	r.Err = d.roundTrip(ctx, &c, mainPool, func(ctx context.Context) error {
		r = d.process(ctx, c)
		return r.Err
	})
	if errors.Is(r.Err, redis.ErrPoolExhausted) { // the pool ran out after the check above
		return d.shared.Send(ctx, c)
	}
	return r
}

// batchesWell reports whether a batch with key would take one round trip to one server.
func (d *direct) batchesWell(key string) bool {
	oneByOne := d.unprefixedPipelines.Load()
	return (oneByOne == nil || !*oneByOne) && d.serverOf(key) != nil
}

func (d *direct) SendAsync(
	ctx context.Context, c Command, delay time.Duration, done func(Result),
) {
	switch {
	case d.poolExhausted(c.key()):
		d.shared.SendAsync(ctx, c, delay, done)
	case c.ReplicaWait != nil:
		d.shared.SendAsync(ctx, c, 0, done)
	default:
		callSend(func() Result { return d.Send(ctx, c) }, done)
	}
}

// sendPipelined sends c in a pipeline of its own.
func (d *direct) sendPipelined(ctx context.Context, c Command) Result {
	var r Result
	r.Err = d.roundTrip(ctx, &c, pipelinePool, func(ctx context.Context) error {
		if c.ReplicaWait != nil && d.cluster != nil {
			r = d.sendToMaster(ctx, c)
		} else {
			r = d.pipeline(ctx, nil, []Command{c}, c.ReplicaWait.list())[0]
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
		results = d.pipeline(ctx, nil, commands, nil)
		return nil
	})
	return results
}

// roundTrip runs send, which starts with the command first, and records whether the server replied.
func (d *direct) roundTrip(
	ctx context.Context, first *Command, pool poolKind, send func(context.Context) error,
) error {
	err := ErrExited
	finish := d.reloadIfUnanswered()
	defer func() { // also runs if a hook exits the goroutine
		finish(err)
		d.recordReply(err)
	}()
	if d.single != nil {
		err = d.readOnly.run(ctx, d.single, first, pool, send)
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
	var n naming
	if c.checksKeys() {
		var err error
		if n, err = d.learnNaming(ctx, c.key(), c.Retry); err != nil {
			return Result{Err: NotSent(err)}
		}
	}
	u, sent := d.processUnwatched(ctx, &c, n)
	if sent && !isDisconnect(u.result.Err) {
		return u.result
	}
	return d.processWatched(ctx, []Command{c}, n, u)
}

// processWatched is process for the only one of commands, once the naming is known.
func (d *direct) processWatched(
	ctx context.Context, commands []Command, n naming, failed unwatchedSend,
) Result {
	c := &commands[0]
	first := func(ctx context.Context) []Result {
		return []Result{d.processVia(ctx, d.clientFor(ctx), c.key(), c.build(ctx, n))}
	}
	again := func(ctx context.Context) []Result {
		if c.checksKeys() && d.poolExhausted(c.key()) { // calls that hang may have filled it
			results := d.execCounted(ctx, d.clientFor(ctx), n, commands)
			if !IsWrongKeys(results[0].Err) { // otherwise pipelines lack the prefix
				return results
			}
		}
		return first(ctx)
	}
	return d.watch(ctx, watchedCall{
		commands: commands, first: first, again: again, pool: mainPool, unwatched: failed,
	})[0]
}

// processVia passes cmd, whose first key is key, to via.Process.
func (d *direct) processVia(
	ctx context.Context, via redis.UniversalClient, key string, cmd *scriptCmd,
) Result {
	results := []Result{resultOf(cmd, Guard(func() error { return via.Process(ctx, cmd) }))}
	d.verifyClosed(ctx, key, results)
	return results[0]
}

// pipeline sends commands in one pipeline, followed by one WAIT for all of waits. It uses
// the client of the cluster's node, or the user's client if node is nil.
//
// If pipelines would skip the hook that prefixes keys, it sends the
// commands one by one, except that a WAIT needs the pipeline: then scripts refuse.
func (d *direct) pipeline(
	ctx context.Context, node *redis.Client, commands []Command, waits []*ReplicaWait,
) []Result {
	key := commands[0].key()
	oneByOne := false
	n, err := d.learnNaming(ctx, key, Once)
	if err == nil && len(waits) == 0 {
		oneByOne, err = d.pipelinesLackPrefix(ctx, key, n)
	}
	switch {
	case IsUnanswered(err) || err != nil && len(waits) > 0:
		return failAll(commands, NotSent(err))
	case oneByOne || err != nil: // the error may concern only the first command's key
		return d.processEach(ctx, commands, nil)
	}
	return d.execWatched(ctx, node, n, commands, waits)
}

// execWatched is like pipeline, but takes the client's naming and always uses a pipeline.
func (d *direct) execWatched(
	ctx context.Context, node *redis.Client, n naming, commands []Command, waits []*ReplicaWait,
) []Result {
	replicas, timeout := waitArgs(waits)
	send := func(ctx context.Context) []Result {
		var via redis.Cmdable = node
		if node == nil {
			via = d.clientFor(ctx)
		}
		if replicas == 0 {
			return d.execCounted(ctx, via, n, commands)
		}
		return d.exec(ctx, via, n, commands, replicas, timeout)
	}
	results := d.watch(ctx, watchedCall{
		commands: commands, first: send, again: send, pool: pipelinePool, blocks: timeout,
	})
	for _, w := range waits {
		w.record(results)
	}
	return results
}

// processEach sends commands one by one through Process, and stops when one
// gets no reply. It also stops if the first gets READONLY, because the whole batch
// is then repeated. Once ready is closed, it pipelines the rest.
//
// After the first, a command with an obsolete request is not sent, and has the zero
// Result. The nodeQueue sends its other requests, if any, in the next round.
func (d *direct) processEach(
	ctx context.Context, commands []Command, ready <-chan struct{},
) (results []Result) {
	for i, c := range commands {
		select {
		case <-ready:
			return append(results, d.pipeline(ctx, nil, commands[i:], nil)...)
		default:
		}
		if i > 0 && anyObsolete(c.requests) {
			results = append(results, Result{})
			continue
		}
		r := d.process(ctx, c)
		results = append(results, r)
		if IsUnanswered(r.Err) || redis.IsReadOnlyError(results[0].Err) {
			return append(results, failAll(commands[i+1:], NotSent(r.Err))...)
		}
	}
	return results
}

// failAll returns the results of commands that have all failed with err.
func failAll(commands []Command, err error) []Result {
	return slices.Repeat([]Result{{Err: err}}, len(commands))
}

// execCounted is exec without a WAIT. It counts the pipeline in its server's pipelineRoom.
func (d *direct) execCounted(
	ctx context.Context, via redis.Cmdable, n naming, commands []Command,
) []Result {
	err := ErrExited
	if server := d.serverOf(commands[0].key()); server != nil {
		room := &d.checks.of(server).room
		room.begin()
		defer func() { room.end(err) }()
	}
	results := d.exec(ctx, via, n, commands, 0, 0)
	err = results[0].Err
	return results
}

// exec sends commands in a pipeline of via, followed by a WAIT if replicas is not 0.
func (d *direct) exec(
	ctx context.Context, via redis.Cmdable, n naming, commands []Command,
	replicas int, timeout time.Duration,
) []Result {
	cmds := make([]redis.Cmder, len(commands), len(commands)+1)
	for i := range commands {
		cmds[i] = commands[i].build(ctx, n)
	}
	var wait *redis.IntCmd
	if replicas > 0 {
		wait = redis.NewIntCmd(ctx, "wait", replicas, timeout.Milliseconds())
		cmds = append(cmds, wait)
		via = withWaitTimeout(via, timeout)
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
		results[i].wait = wait
	}
	d.verifyClosed(ctx, commands[0].key(), results)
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
