package send

import (
	"context"
	"slices"

	"github.com/redis/go-redis/v9"
)

// This file has the calls of the user's client. They run on a flight's goroutine.

// roundTrip runs send, which starts with the command first, as often as a read-only server allows.
func (d *direct) roundTrip(
	ctx context.Context, first *Command, pool poolKind, send func(context.Context) error,
) error {
	if d.single != nil {
		return d.readOnly.run(ctx, d.single, first, pool, send)
	}
	err := d.withTopologyTimeout(ctx, send)
	if d.isClosedCluster(err) {
		return redis.ErrClosed
	}
	return err
}

// process passes cmd, whose first key is key, to the client's Process method.
func (d *direct) process(ctx context.Context, key string, cmd *scriptCmd) Result {
	before := d.poolUseOf(key)
	results := []Result{resultOf(cmd, Guard(func() error { return d.client.Process(ctx, cmd) }))}
	d.markRefused(key, before, []redis.Cmder{cmd}, results)
	d.verifyClosed(ctx, key, results)
	return results[0]
}

// exec sends commands in a pipeline of via, followed by a WAIT if w is not nil.
func (d *direct) exec(
	ctx context.Context, via redis.Cmdable, n naming, commands []*Command, w *ReplicaWait,
) []Result {
	cmds := make([]redis.Cmder, len(commands), len(commands)+1)
	for i := range commands {
		cmds[i] = commands[i].build(ctx, n)
	}
	var wait *redis.IntCmd
	if w != nil {
		wait = redis.NewIntCmd(ctx, "wait", w.Replicas, w.Timeout.Milliseconds())
		cmds = append(cmds, wait)
		via = withWaitTimeout(via, w.Timeout)
	}
	key := commands[0].key()
	before := d.poolUseOf(key)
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
	d.markRefused(key, before, cmds, results)
	d.verifyClosed(ctx, commands[0].key(), results)
	return results
}

// failAll returns the results of commands that have all failed with err.
func failAll(commands []*Command, err error) []Result {
	return slices.Repeat([]Result{{Err: err}}, len(commands))
}
