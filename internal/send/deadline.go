package send

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// promptReply is how fast Redis must be for callers to rely on deadlines, which are short.
const promptReply = 250 * time.Millisecond

// HonorsDeadline is true for an unwrapped single-server client whose last
// command got a prompt reply. Other clients may have to locate a server first.
func (d *direct) HonorsDeadline() bool {
	c, ok := d.client.(*redis.Client)
	return ok && d.replyState.Load() == repliedLast && d.lastLatency() < promptReply &&
		canHonorDeadline(c.Options())
}

func (d *direct) lastLatency() time.Duration { return time.Duration(d.latency.Load()) }

// canHonorDeadline reports whether a client with these options can be made to
// honor context deadlines. User callbacks might ignore the context. A timeout
// of -2 (stored as -1) disables connection deadlines, so one that we set would
// never be reset and would hit the next command on that connection.
func canHonorDeadline(o *redis.Options) bool {
	return !hasCallbacks(o) && o.ReadTimeout >= 0 && o.WriteTimeout >= 0
}

// hasCallbacks reports whether a client calls user code other than hooks.
func hasCallbacks(o *redis.Options) bool {
	return o.OnConnect != nil || o.Limiter != nil || o.CredentialsProvider != nil ||
		o.CredentialsProviderContext != nil || o.StreamingCredentialsProvider != nil
}

// abandonedTimeout is how long a watched call may go on after its caller's deadline. It is
// go-redis's default ReadTimeout.
const abandonedTimeout = 5 * time.Second

// outlasting returns the context for a call that goes on after the deadline of ctx. It still ends
// with the user's context, but not with a Timeout, so that hooks see no error of our making.
func outlasting(ctx context.Context, deadline time.Time) context.Context {
	if t, ok := ctx.(*Timeout); ok {
		ctx = t.Context
	}
	return readDeadline{Context: ctx, deadline: deadline.Add(abandonedTimeout)}
}

// deadlineOf returns when a watch under ctx ends, or the zero time if it does not. Callers expect
// that only of a client that could be made to honor the deadline itself. Until the client has
// connected once, cloning may block on a connection that is being set up.
func (d *direct) deadlineOf(ctx context.Context) time.Time {
	deadline, _ := ctx.Deadline()
	c, ok := d.client.(*redis.Client)
	if ok && (c.Options().ContextTimeoutEnabled ||
		d.replyState.Load() != neverReplied && canHonorDeadline(c.Options())) {
		return deadline
	}
	return time.Time{}
}

// A readDeadline has a deadline for the connection, which does not end the context.
type readDeadline struct {
	context.Context
	deadline time.Time
}

func (c readDeadline) Deadline() (time.Time, bool) { return c.deadline, true }

// clientFor returns the client to use for a watched call. By default go-redis reads until its own
// timeout, so if the deadline of ctx is earlier, clientFor returns a clone that honors it.
func (d *direct) clientFor(ctx context.Context) redis.UniversalClient {
	deadline := d.deadlineOf(ctx)
	if deadline.IsZero() {
		return d.client
	}
	if timeout := d.single.Options().ReadTimeout; timeout > 0 && timeout <= time.Until(deadline) {
		return d.client
	}
	cloned, _ := withDeadlines(d.single) // without a clone, its own timeout remains
	return cloned
}

// withDeadlines returns c, or a clone, that honors the deadlines of contexts.
func withDeadlines(c *redis.Client) (*redis.Client, error) {
	if c.Options().ContextTimeoutEnabled {
		return c, nil
	}
	return clone(c, func(o *redis.Options) { o.ContextTimeoutEnabled = true })
}

var errFixedOptions = errors.New("a clone of the client cannot have other options")

// clone returns a client that shares c's connections and current hooks but has modified options.
// On an error, as when go-redis gives the clone no options of its own, it returns c unchanged.
func clone(c *redis.Client, change func(*redis.Options)) (*redis.Client, error) {
	var cloned *redis.Client
	err := Guard(func() error { // it calls the hooks' methods
		cloned = c.WithTimeout(c.Options().ReadTimeout)
		return nil
	})
	if err == nil {
		err = changeClone(c.Options(), cloned.Options, change)
	}
	if err != nil {
		return c, err
	}
	return cloned, nil
}

// changeClone applies change to what a clone's Options method returns. It fails if that is the
// original's options, or only a copy of the clone's.
func changeClone(
	original *redis.Options, options func() *redis.Options, change func(*redis.Options),
) error {
	o := options()
	if o == original {
		return errFixedOptions
	}
	o.WriteTimeout++ // a change that can be read back, whatever change does
	if options().WriteTimeout != o.WriteTimeout {
		return errFixedOptions
	}
	o.WriteTimeout = original.WriteTimeout
	change(o)
	return nil
}
