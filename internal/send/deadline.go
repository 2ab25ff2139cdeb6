package send

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// HonorsDeadline holds for a plain client of one server whose last command was
// answered. Other clients may have to find a server first.
func (d *direct) HonorsDeadline() bool {
	c, ok := d.client.(*redis.Client)
	return ok && d.answers.Load() == prompt && mayKeepDeadlines(c.Options())
}

// mayKeepDeadlines reports whether a client with these options can be made to mind a context
// with a deadline. A function that the user gave the client may not mind it. A timeout of -2,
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
// the answer until a timeout of its own. If ctx has a deadline, dated returns a
// clone that minds it. A wrapped client cannot be cloned.
//
// A clone has the hooks that the client had when it was made, and go-redis does not say
// when a hook is added. So each command gets a new clone. Reusing one would make an
// uncontended lock only 2 % faster.
//
// To clone a client may wait for another connection that is being made, unless
// one was made before.
func (d *direct) dated(ctx context.Context) redis.UniversalClient {
	c, ok := d.client.(*redis.Client)
	if _, dated := ctx.Deadline(); !ok || !dated || d.answers.Load() == none ||
		c.Options().ContextTimeoutEnabled || !mayKeepDeadlines(c.Options()) {
		return d.client
	}
	return clone(c, func(o *redis.Options) { o.ContextTimeoutEnabled = true })
}

// clone returns a client with the connections and the current hooks of c, and
// with changed options. go-redis does not promise that a change of Options has an
// effect, or stays with the clone. TestClone fails if either stops being so.
func clone(c *redis.Client, change func(*redis.Options)) *redis.Client {
	cloned := c.WithTimeout(c.Options().ReadTimeout)
	cloned.Options().WriteTimeout = c.Options().WriteTimeout
	change(cloned.Options())
	return cloned
}
