package redistest

import (
	"context"
	"fmt"
	"slices"

	"github.com/redis/go-redis/v9"
)

// This file has the ways in which programs customize their clients: several
// styles of hook that prefixes keys, and wrappers (see wrapper.go).

// A Variant returns a client that behaves like client but adds prefix to the
// keys of scripts. It may add a hook to client.
type Variant func(client redis.UniversalClient, prefix string) redis.UniversalClient

type client = redis.UniversalClient

// Variants lists every Variant by name.
var Variants = map[string]Variant{
	"hook": Prefixed,
	"hook that restores the keys": func(c client, prefix string) client {
		c.AddHook(Restoring(adding(prefix)))
		return c
	},
	"hook that copies": func(c client, prefix string) client {
		c.AddHook(Copying(adding(prefix)))
		return c
	},
	"hook behind a rate limiter": func(c client, prefix string) client {
		c.AddHook(checkingContext)
		return Prefixed(c, prefix)
	},
	"hook without pipelines": func(c client, prefix string) client {
		c.AddHook(Hook{Process: Rewriting(adding(prefix)).Process})
		return c
	},
	"hook that copies, without pipelines": func(c client, prefix string) client {
		c.AddHook(Hook{Process: Copying(adding(prefix)).Process})
		return c
	},
	"two hooks, one without pipelines": func(c client, prefix string) client {
		c.AddHook(Hook{Process: Rewriting(adding(prefix[1:])).Process})
		return Prefixed(c, prefix[:1])
	},
	"wrapped client with a hook": func(c client, prefix string) client {
		return Wrapper{UniversalClient: Prefixed(c, prefix)}
	},
	"wrapper with its own methods": func(c client, prefix string) client {
		return &Wrapper{UniversalClient: c, Overrides: &Overrides{Prefix: prefix}}
	},
	"AutoPipeliner with a hook": func(c client, prefix string) client {
		auto, err := Prefixed(c, prefix).AutoPipeline()
		if err != nil {
			panic(err) // fails only for a Ring
		}
		return auto
	},
}

// Prefixed adds the usual prefix hook, which modifies commands in place.
func Prefixed(client redis.UniversalClient, prefix string) redis.UniversalClient {
	client.AddHook(Rewriting(adding(prefix)))
	return client
}

// A Rewrite returns the new name for a script's key number i, counted from 0.
type Rewrite func(ctx context.Context, i int, key string) string

func (f Rewrite) apply(ctx context.Context, cmds ...redis.Cmder) {
	for _, cmd := range cmds {
		if !IsScript(cmd) {
			continue
		}
		args := cmd.Args()
		for i := range args[2].(int) {
			args[3+i] = f(ctx, i, fmt.Sprint(args[3+i]))
		}
	}
}

func adding(prefix string) Rewrite {
	return func(_ context.Context, _ int, key string) string { return prefix + key }
}

// Rewriting returns a hook that rewrites the keys of scripts in place.
func Rewriting(f Rewrite) Hook {
	return Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			f.apply(ctx, cmd)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			f.apply(ctx, cmds...)
			return next(ctx, cmds)
		},
	}
}

// Restoring is like Rewriting, but restores the arguments afterward.
func Restoring(f Rewrite) Hook {
	inner := Rewriting(f)
	return Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			defer copy(cmd.Args(), slices.Clone(cmd.Args()))
			return inner.Process(ctx, cmd, next)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			for _, cmd := range cmds {
				defer copy(cmd.Args(), slices.Clone(cmd.Args()))
			}
			return inner.Pipeline(ctx, cmds, next)
		},
	}
}

// Copying is like Rewriting, but modifies and sends clones of the commands.
func Copying(f Rewrite) Hook {
	pipeline := func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
		if !IsScript(cmds[0]) {
			return next(ctx, cmds)
		}
		var clones []redis.Cmder
		for _, cmd := range cmds {
			clones = append(clones, cmd.Clone())
		}
		f.apply(ctx, clones...)
		err := next(ctx, clones)
		for i, clone := range clones {
			cmds[i].SetErr(clone.Err())
			cmds[i].(untyped).SetVal(clone.(untyped).Val())
		}
		return err
	}
	return Hook{
		Pipeline: pipeline,
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			return pipeline(ctx, []redis.Cmder{cmd}, func(ctx context.Context, cmds []redis.Cmder) error {
				return next(ctx, cmds[0])
			})
		},
	}
}

// untyped gives access to a script's reply.
type untyped interface {
	Val() any
	SetVal(any)
}

// checkingContext rejects commands whose context has ended, like a rate limiter.
var checkingContext = Hook{
	Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return next(ctx, cmd)
	},
	Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return next(ctx, cmds)
	},
}
