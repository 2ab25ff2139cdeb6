package send

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// HonorsDeadline is true for an unwrapped single-server client whose last
// command got a reply. Other clients may have to locate a server first.
func (d *direct) HonorsDeadline() bool {
	c, ok := d.client.(*redis.Client)
	return ok && d.replyState.Load() == repliedLast && canHonorDeadline(c.Options())
}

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

// clientFor returns the client to use under ctx. By default go-redis reads
// until its own timeout, so if ctx has a deadline, clientFor returns a clone
// that honors it. A wrapped client cannot be cloned.
//
// A clone misses hooks added later, and go-redis does not report additions, so
// each command gets a new clone. Reusing one would make an uncontended lock
// only 2% faster. Until the client has connected once, cloning may block on a
// connection that is being set up.
func (d *direct) clientFor(ctx context.Context) redis.UniversalClient {
	c, ok := d.client.(*redis.Client)
	_, hasDeadline := ctx.Deadline()
	if !ok || !hasDeadline || d.replyState.Load() == neverReplied ||
		c.Options().ContextTimeoutEnabled || !canHonorDeadline(c.Options()) {
		return d.client
	}
	return clone(c, func(o *redis.Options) { o.ContextTimeoutEnabled = true })
}

// clone returns a client that shares c's connections and current hooks but has
// modified options. go-redis does not guarantee that changing Options takes
// effect, or affects only the clone; TestClone checks both.
func clone(c *redis.Client, change func(*redis.Options)) *redis.Client {
	cloned := c.WithTimeout(c.Options().ReadTimeout)
	cloned.Options().WriteTimeout = c.Options().WriteTimeout
	change(cloned.Options())
	return cloned
}
