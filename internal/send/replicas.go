package send

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

// A ReplicaWait uses WAIT to find out how many replicas have acknowledged a
// command's writes. The Sender owns it until the command's result is delivered.
//
// WAIT follows the command in the same packet on the same connection, so it
// costs no extra round trip. One WAIT covers a whole batch.
type ReplicaWait struct {
	Replicas int           // acknowledgments required
	Timeout  time.Duration // how long the server waits for them

	acked int64 // acknowledgments received
	err   error // error from WAIT
}

// Check returns nil if enough replicas acknowledged the write. Otherwise it
// returns a *ReplicasError, or the error from WAIT.
func (w *ReplicaWait) Check() error {
	switch {
	case w == nil:
		return nil
	case w.err != nil:
		return w.err
	case w.acked < int64(w.Replicas):
		return &ReplicasError{Have: w.acked, ReplicaWait: *w}
	}
	return nil
}

// record stores the outcome of the WAIT that followed the commands with these results.
func (w *ReplicaWait) record(results []Result) {
	if wait := results[0].wait; wait != nil {
		w.acked, w.err = wait.Result()
	} else {
		w.err = results[0].Err
	}
}

// A ReplicasError reports that too few replicas acknowledged a write.
type ReplicasError struct {
	Have int64
	ReplicaWait
}

func (e *ReplicasError) Error() string {
	return fmt.Sprintf("%d of %d replicas acknowledged it within %v", e.Have, e.Replicas, e.Timeout)
}

// list returns a slice containing w, or nil if w is nil.
func (w *ReplicaWait) list() []*ReplicaWait {
	if w == nil {
		return nil
	}
	return []*ReplicaWait{w}
}

// waitArgs returns the arguments of one WAIT that satisfies all of waits.
func waitArgs(waits []*ReplicaWait) (want int, timeout time.Duration) {
	for _, c := range waits {
		want = max(want, c.Replicas)
		timeout = max(timeout, c.Timeout)
	}
	return want, timeout
}

// waitLimits returns the limits for the batches with a WAIT. While a replica is down, each blocks a
// connection for its whole timeout. So calls get less than half of the pool that pipelines use, and
// a lease's four attempts at a renewal get one connection each.
func waitLimits(server *redis.Client) queueLimits {
	o := server.Options()
	size := cmp.Or(pipelinePoolSize(o), poolSize(o))
	calls := min(max((size-1)/2, 1), softLimit)
	return queueLimits{
		soft: calls, hard: calls, renewals: calls + 4, urgent: calls + 4,
		batch: maxGroupBatch, lateBatch: maxGroupBatch, waits: true,
	}
}

// serverTick is how late an idle Redis may time out a WAIT. With the default hz
// setting, it checks timeouts 10 times a second.
const serverTick = 100 * time.Millisecond

// withWaitTimeout returns via, or a clone whose read timeout is twice as long as
// the WAIT may take, so that missing replicas do not look like a dead connection.
func withWaitTimeout(via redis.Cmdable, timeout time.Duration) redis.Cmdable {
	minTimeout := 2 * (timeout + serverTick)
	c, ok := via.(*redis.Client)
	if !ok || c.Options().ReadTimeout <= 0 || c.Options().ReadTimeout >= minTimeout {
		return via
	}
	cloned, _ := clone(c, func(o *redis.Options) { o.ReadTimeout = minTimeout }) // or c itself
	return cloned
}

// sendToMaster sends c and a WAIT to the master for its key, following redirects.
// A ClusterClient cannot send WAIT after a command, so this uses the node's client
// and skips the ClusterClient's hooks. If those add a prefix, the script refuses.
// (During a slot migration, neither node runs a script with several of its keys.)
func (d *direct) sendToMaster(ctx context.Context, c Command) Result {
	const maxRedirects = 3 // the ClusterClient default
	node, err := d.masterOf(ctx, c.key())
	for redirects := 0; err == nil; redirects++ {
		r := d.pipeline(ctx, node, []Command{c}, c.ReplicaWait.list())[0]
		if redirects == maxRedirects || !wrongServer(r.Err) {
			return r
		}
		node, err = d.redirectTarget(ctx, c.key(), r.Err)
	}
	return Result{Err: err}
}

// redirectTarget returns the master to try after the error reply: the one named
// in a MOVED reply, or else the one that the reloaded slot map has for key.
func (d *direct) redirectTarget(
	ctx context.Context, key string, reply error,
) (*redis.Client, error) {
	addr, _ := redis.IsMovedError(reply)
	masters, err := d.masters(ctx)
	if err != nil {
		return nil, err
	}
	for _, master := range masters {
		if master.Options().Addr == addr {
			return master, nil
		}
	}
	return d.masterOf(ctx, key)
}
