package send

import (
	"context"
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
	d.spare = newPipeline(d, d.sendSpare)
	return d
}

var directs PerClient[direct]

type direct struct {
	client  redis.UniversalClient
	spare   *Pipeline    // carries commands while the program has used up the connections
	answers atomic.Int32 // none, earlier or prompt
	ran     sync.Map     // the hashes of scripts, see FirstRun
	dials   dials
}

// What a client's server has answered.
const (
	none    int32 = iota // no command
	earlier              // a command, and not the last one
	prompt               // the last command
)

func (d *direct) Client() redis.UniversalClient { return d.client }

func (d *direct) Send(ctx context.Context, cmd redis.Cmder, way Way) error {
	if d.usedUp(cmd) {
		return d.spare.Send(ctx, cmd, way)
	}
	return d.sendBy(ctx, cmd, way, process)
}

// sendBy sends cmd by carry, and returns its error.
func (d *direct) sendBy(
	ctx context.Context, cmd redis.Cmder, way Way,
	carry func(context.Context, redis.UniversalClient, redis.Cmder),
) error {
	ends := watch(d.client)
	defer func() { // also if a hook of the client ends this goroutine
		ends(cmd.Err())
		d.note(cmd.Err())
	}()
	return Bounded(ctx, d.client, func(ctx context.Context) error {
		if way.Copies != nil {
			d.sendCopied(ctx, cmd, way.Copies)
		} else {
			carry(ctx, d.dated(ctx), cmd)
		}
		if hidesItsEnd(d.client, cmd.Err()) {
			cmd.SetErr(redis.ErrClosed)
		}
		return cmd.Err()
	})
}

func (d *direct) SendLater(
	ctx context.Context, cmd redis.Cmder, way Way, patience time.Duration, done func(error),
) {
	if d.usedUp(cmd) {
		d.spare.SendLater(ctx, cmd, way, patience, done)
		return
	}
	Call(func() error { return d.sendBy(ctx, cmd, way, process) }, done)
}

// process sends cmd, which then carries its error, also that of a panic.
func process(ctx context.Context, client redis.UniversalClient, cmd redis.Cmder) {
	defer catch(cmd)
	_ = client.Process(ctx, cmd) // cmd carries the error
}

// note takes in what came of a command.
func (d *direct) note(err error) {
	now := prompt
	if Lost(err) {
		now = min(d.answers.Load(), earlier)
	}
	if d.answers.Load() != now {
		d.answers.Store(now)
	}
}

// KeepsDeadlines holds for a client of one server whose last command was
// answered. Other clients may have to find a server first.
func (d *direct) KeepsDeadlines() bool {
	c, ok := d.client.(*redis.Client)
	return ok && d.answers.Load() == prompt && mayKeepDeadlines(c.Options())
}

// mayKeepDeadlines reports whether a client with these options can be made to mind a context
// with a deadline. A function that the user gave the client may not mind it. A time-out of -2,
// which Options have as -1, says that no connection is ever given a deadline: the next command
// on it would meet that.
func mayKeepDeadlines(o *redis.Options) bool {
	return !callsUser(o) && o.ReadTimeout >= 0 && o.WriteTimeout >= 0
}

// callsUser reports whether a client calls functions of the user's beside hooks.
func callsUser(o *redis.Options) bool {
	return o.OnConnect != nil || o.Limiter != nil || o.CredentialsProvider != nil ||
		o.CredentialsProviderContext != nil || o.StreamingCredentialsProvider != nil
}

// dated returns the client for a command under ctx. By default, a client reads
// the answer until a time-out of its own. If ctx has a deadline, dated returns a
// copy that minds it, with the client's connections and the hooks that the
// client has by now.
//
// To copy a client may wait for another connection that is being made, unless
// one was made before.
func (d *direct) dated(ctx context.Context) redis.UniversalClient {
	c, ok := d.client.(*redis.Client)
	if _, dated := ctx.Deadline(); !ok || !dated || d.answers.Load() == none ||
		c.Options().ContextTimeoutEnabled || !mayKeepDeadlines(c.Options()) {
		return d.client
	}
	c = c.WithTimeout(c.Options().ReadTimeout)
	c.Options().ContextTimeoutEnabled = true
	return c
}
