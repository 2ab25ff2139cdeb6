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

// Direct returns a Sender that sends each command by itself.
func Direct(client redis.UniversalClient) Sender { return directOf(client) }

// directOf returns the direct of client.
func directOf(client redis.UniversalClient) *direct {
	return directs.Of(client, newDirect)
}

func newDirect(client redis.UniversalClient) *direct {
	d := &direct{client: client, dials: dials{last: make(map[*redis.Client]*dial)}}
	switch c := Underlying(client).(type) {
	case *redis.Client:
		d.single = c
	case *redis.ClusterClient:
		d.cluster = c
	}
	d.spare = newPipeline(d, d.sendPipelined)
	return d
}

var directs PerClient[direct]

type direct struct {
	client redis.UniversalClient // carries the commands

	// The Underlying client. Both are nil if it is of neither kind.
	single  *redis.Client
	cluster *redis.ClusterClient

	spare   *Pipeline    // carries commands while the program has used up the connections
	answers atomic.Int32 // none, earlier or prompt
	ran     sync.Map     // the hashes of scripts, see FirstRun
	dials   dials

	rewrite      atomic.Pointer[rewrite] // what hooks do to keys; nil: not known yet
	pipelines    atomic.Pointer[error]   // the result of checkPipelines; nil: not known yet
	nodesChecked atomic.Bool             // see checkNode
}

// What a client's server has answered.
const (
	none    int32 = iota // no command
	earlier              // a command, and not the last one
	prompt               // the last command
)

func (d *direct) Client() redis.UniversalClient { return d.client }

func (d *direct) Send(ctx context.Context, c Command) Result {
	switch {
	case d.usedUp(c.key()):
		return d.spare.Send(ctx, c)
	case c.ReplicaWait != nil:
		return d.sendPipelined(ctx, c)
	}
	var r Result
	r.Err = d.roundTrip(ctx, func(ctx context.Context) error {
		r = d.process(ctx, c)
		return r.Err
	})
	if errors.Is(r.Err, redis.ErrPoolExhausted) { // others took the connections after usedUp
		return d.spare.Send(ctx, c)
	}
	return r
}

func (d *direct) SendAsync(
	ctx context.Context, c Command, patience time.Duration, done func(Result),
) {
	if d.usedUp(c.key()) {
		d.spare.SendAsync(ctx, c, patience, done)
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
			r = d.pipeline(ctx, d.dated(ctx), []Command{c}, c.ReplicaWait.list())[0]
		}
		return r.Err
	})
	return r
}

// Batch sends commands in one pipeline of client, and returns their results.
func Batch(ctx context.Context, client redis.UniversalClient, commands []Command) []Result {
	if len(commands) == 0 {
		return nil
	}
	d := directOf(client)
	var results []Result
	_ = d.bounded(ctx, func(ctx context.Context) error {
		results = d.pipeline(ctx, client, commands, nil)
		return nil
	})
	return results
}

// roundTrip runs send, records whether the server answered, and returns the error.
func (d *direct) roundTrip(ctx context.Context, send func(context.Context) error) error {
	err, ends := ErrExited, d.watch()
	defer func() { // also if a hook of the client ends this goroutine
		ends(err)
		d.note(err)
	}()
	if err = d.bounded(ctx, send); d.hidesItsEnd(err) {
		err = redis.ErrClosed
	}
	return err
}

// process sends c by the client's Process.
func (d *direct) process(ctx context.Context, c Command) Result {
	client, cmd := d.dated(ctx), c.build(ctx)
	err := Guard(func() error { return client.Process(ctx, cmd) })
	if !IsPanic(err) && cmd.Err() != nil {
		err = nil // the command has the error without the client's routing data
	}
	if len(c.Keys) > 0 && !IsPanic(err) {
		d.noteRewrite(c.key(), cmd)
	}
	return resultOf(cmd, err)
}

// pipeline sends commands in one pipeline of via, followed by one WAIT for all
// of copies, and returns their results.
func (d *direct) pipeline(
	ctx context.Context, via redis.Cmdable, commands []Command, copies []*ReplicaWait,
) []Result {
	err := d.checkPipelines(ctx, commands[0].key())
	if err == nil {
		return exec(ctx, via, commands, copies)
	}
	if len(copies) > 0 || IsUnanswered(err) && err != errPipelinesSkipHooks {
		return notSent(err, commands)
	}
	return d.processEach(ctx, commands, nil)
}

// processEach sends commands one after another by Process, until one is not
// answered. Once ready is closed, it sends the rest in a pipeline.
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
		if results = append(results, r); IsUnanswered(r.Err) {
			return append(results, notSent(r.Err, commands[i+1:])...)
		}
	}
	return results
}

// notSent returns the results of commands that were not sent because of err.
func notSent(err error, commands []Command) []Result {
	return slices.Repeat([]Result{{Err: NotSent(err)}}, len(commands))
}

// exec is pipeline without the check of the hooks.
func exec(ctx context.Context, via redis.Cmdable, commands []Command, copies []*ReplicaWait) []Result {
	cmds := make([]redis.Cmder, len(commands), len(commands)+1)
	for i := range commands {
		cmds[i] = commands[i].build(ctx)
	}
	wait := waitFor(ctx, copies)
	if wait != nil {
		cmds, via = append(cmds, wait), outwaiting(via, copies)
	}
	failed := execute(ctx, via, cmds)
	results := make([]Result, len(commands))
	for i := range results {
		results[i] = resultOf(cmds[i].(script), failed)
	}
	for _, c := range copies {
		c.have, c.err = wait.Result()
	}
	return results
}

// execute sends cmds in one pipeline of via. It returns an error only if the
// commands do not carry it: if a hook panicked, or refused the pipeline.
func execute(ctx context.Context, via redis.Cmdable, cmds []redis.Cmder) error {
	err := Guard(func() error {
		pipe := via.Pipeline()
		for _, cmd := range cmds {
			_ = pipe.Process(ctx, cmd) // only queues the command
		}
		_, err := pipe.Exec(ctx)
		return err
	})
	failed := func(cmd redis.Cmder) bool { return cmd.Err() != nil }
	if err != nil && !IsPanic(err) && slices.ContainsFunc(cmds, failed) {
		return nil
	}
	return err
}

// note records whether the server has answered a command that ended with err.
func (d *direct) note(err error) {
	now := prompt
	if IsUnanswered(err) {
		now = min(d.answers.Load(), earlier)
	}
	if d.answers.Load() != now {
		d.answers.Store(now)
	}
}
