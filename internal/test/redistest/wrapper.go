package redistest

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"
)

// Each struct that embeds a client takes seconds to compile, so all tests share one.

// A Wrapper hides the client's concrete type. It is comparable.
type Wrapper struct {
	redis.UniversalClient
	Overrides *Overrides // if nil, the methods only call the client's
}

// Overrides are what a Wrapper does in its own methods.
type Overrides struct {
	Prefix    string                           // added to the keys of scripts
	Subscribe func(channels []string) []string // if not nil, returns the channels to use instead
}

// String is that of the client, as it would be if w embedded a *redis.Client.
func (w Wrapper) String() string { return fmt.Sprint(w.UniversalClient) }

func (w Wrapper) overrides() Overrides {
	if w.Overrides == nil {
		return Overrides{}
	}
	return *w.Overrides
}

// Process adds the prefix, and calls the client's method.
func (w Wrapper) Process(ctx context.Context, cmd redis.Cmder) error {
	if prefix := w.overrides().Prefix; prefix != "" {
		adding(prefix).apply(ctx, cmd)
	}
	return w.UniversalClient.Process(ctx, cmd)
}

// Pipeline returns a pipeline that adds the prefix.
func (w Wrapper) Pipeline() redis.Pipeliner {
	if prefix := w.overrides().Prefix; prefix != "" {
		return prefixingPipeline{w.UniversalClient.Pipeline(), prefix}
	}
	return w.UniversalClient.Pipeline()
}

// Subscribe calls the override, and then the client's method.
func (w Wrapper) Subscribe(ctx context.Context, channels ...string) *redis.PubSub {
	if replace := w.overrides().Subscribe; replace != nil {
		channels = replace(channels)
	}
	return w.UniversalClient.Subscribe(ctx, channels...)
}

type prefixingPipeline struct {
	redis.Pipeliner
	prefix string
}

func (p prefixingPipeline) Exec(ctx context.Context) ([]redis.Cmder, error) {
	adding(p.prefix).apply(ctx, p.Cmds()...)
	return p.Pipeliner.Exec(ctx)
}
