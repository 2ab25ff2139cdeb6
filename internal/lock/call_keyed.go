package lock

import (
	"cmp"
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
)

// A Template is the configuration of a Keyed, from which it initializes a Lock for each key.
// It is safe for concurrent use.
type Template struct {
	cfg  *config
	opts *CallOptions
}

// NewTemplate returns the Template for keys that start with prefix. Their requests are batched.
// It panics on an invalid argument.
func NewTemplate(r driver.Redis, prefix string, ttl time.Duration, o *Options) *Template {
	return newTemplate(mustServerGroup(r, prefix, ttl, o, batched), prefix, ttl, o)
}

// NewQuorumTemplate is NewTemplate for locks that are held on a majority of the servers.
func NewQuorumTemplate(
	servers []driver.Redis, prefix string, ttl time.Duration, o *Options,
) *Template {
	return newTemplate(mustQuorumGroup(servers, prefix, ttl, o, batched), prefix, ttl, o)
}

func newTemplate(g *group, prefix string, ttl time.Duration, o *Options) *Template {
	const sampleID = "0"
	g.prefix = prefix
	cfg, _ := g.mustOpen(prefix, prefix+sampleID, ttl, o.Settings)
	return &Template{cfg: cfg, opts: &o.Call}
}

// Init initializes l as the lock on key. stats is what Retire returned for the previous
// Lock on key, or nil. It fails if key is invalid.
func (t *Template) Init(l *Lock, key string, stats *RetentionStats, parent Parent) error {
	b, err := t.cfg.newBackend(key)
	l.bind(t.cfg, t.opts, b, parent)
	l.stats = cmp.Or(stats, l.stats)
	return err
}

// LimitWait returns a copy of ctx that is canceled after waitLimit.MaxWait. The caller must
// call stop when it has finished waiting.
func (t *Template) LimitWait(
	ctx context.Context, waitLimit WaitLimit,
) (limited context.Context, stop func()) {
	return t.cfg.group.withMaxWait(ctx, waitLimit.MaxWait)
}

// IdleCount returns the number of idle grants among t's locks.
func (t *Template) IdleCount() int { return int(t.cfg.group.idleGrants.Load()) }

// LogReleaseError logs that the call op failed to release key.
func (t *Template) LogReleaseError(key, op string, err error) {
	reporter{cfg: t.cfg, opts: t.opts, key: key}.releaseFailed(op, err)
}
