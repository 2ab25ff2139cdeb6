package send

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

// ReplicaWait asks a server how many replicas have what a command wrote, by WAIT. It is the
// sender's while the command is under way, and the caller's again with the answer.
//
// WAIT goes in one packet with the command, on the same connection, behind it. So it
// costs no round trip, and the server answers as soon as enough replicas have the
// write. One WAIT serves all commands of a batch.
type ReplicaWait struct {
	Replicas int           // for so many replicas
	Timeout  time.Duration // the server waits at most

	have int64 // the replicas that have the write
	err  error // of WAIT
}

// Check returns nil if enough replicas have what the command wrote. Otherwise it
// returns a *ReplicasError, or the server's error.
func (c *ReplicaWait) Check() error {
	switch {
	case c == nil:
		return nil
	case c.err != nil:
		return c.err
	case c.have < int64(c.Replicas):
		return &ReplicasError{Have: c.have, ReplicaWait: *c}
	}
	return nil
}

// ReplicasError is the error of a write that too few replicas have.
type ReplicasError struct {
	Have int64
	ReplicaWait
}

func (f *ReplicasError) Error() string {
	return fmt.Sprintf("%d of %d replicas acknowledged it within %v", f.Have, f.Replicas, f.Timeout)
}

// list returns c as a list, which is empty if c is nil.
func (c *ReplicaWait) list() []*ReplicaWait {
	if c == nil {
		return nil
	}
	return []*ReplicaWait{c}
}

// most returns the arguments of a WAIT that serves all of copies.
func most(copies []*ReplicaWait) (want int, within time.Duration) {
	for _, c := range copies {
		want, within = max(want, c.Replicas), max(within, c.Timeout)
	}
	return want, within
}

// tick is how late an idle Redis may end a WAIT. It looks at its time-outs 10
// times a second, unless its setting hz says otherwise.
const tick = 100 * time.Millisecond

// outwaiting returns via, or a clone that reads twice as long as a WAIT for copies
// may take. With less, it would take missing replicas for a broken connection.
func outwaiting(via redis.Cmdable, copies []*ReplicaWait) redis.Cmdable {
	_, within := most(copies)
	least := 2 * (within + tick)
	c, ok := via.(*redis.Client)
	if !ok || c.Options().ReadTimeout <= 0 || c.Options().ReadTimeout >= least {
		return via
	}
	return clone(c, func(o *redis.Options) { o.ReadTimeout = least })
}

// waitFor returns a WAIT for all of copies, or nil if there are none.
func waitFor(ctx context.Context, copies []*ReplicaWait) *redis.IntCmd {
	if len(copies) == 0 {
		return nil
	}
	want, within := most(copies)
	return redis.NewIntCmd(ctx, "wait", want, within.Milliseconds())
}

// pipelineToNode is pipeline for commands with a WAIT, on one node of a cluster.
func (d *direct) pipelineToNode(
	ctx context.Context, node *redis.Client, commands []Command, copies []*ReplicaWait,
) []Result {
	if err := d.checkNode(ctx, node, commands[0].key()); err != nil {
		return notSent(err, commands)
	}
	return exec(ctx, node, commands, copies)
}

// sendToMaster sends c with a WAIT to the master of its key, and follows c to the
// master that the key has moved to. (While a slot is being moved, no server
// carries out a script with several of its keys.)
func (d *direct) sendToMaster(ctx context.Context, c Command) Result {
	const mostMoves = 3 // as a ClusterClient follows a command
	node, err := d.masterOf(ctx, c.key())
	for moves := 0; err == nil; moves++ {
		r := d.pipelineToNode(ctx, node, []Command{c}, c.ReplicaWait.list())[0]
		if moves == mostMoves || !wrongServer(r.Err) {
			return r
		}
		node, err = d.masterAfter(ctx, c.key(), r.Err)
	}
	return Result{Err: err}
}

// masterAfter returns the master to which a cluster's answer to a command for key
// leads: the one that the answer names, or else the one that the cluster names now.
func (d *direct) masterAfter(ctx context.Context, key string, answer error) (*redis.Client, error) {
	named, _ := redis.IsMovedError(answer)
	masters, err := d.masters(ctx)
	if err != nil {
		return nil, err
	}
	for _, master := range masters {
		if master.Options().Addr == named {
			return master, nil
		}
	}
	return d.masterOf(ctx, key)
}
