package main

import (
	"context"
	"errors"
	"strings"

	"github.com/warlock-go/warlock"
)

func init() {
	permitAPIs["Acquire"] = func(w worker) doFunc {
		return func(ctx context.Context, fn func(context.Context) error) error {
			lock, err := warlock.Acquire(ctx, w.server, permitKey, w.ttl, warlock.WithLimit(limit),
				warlock.WithOwner(strings.Repeat("é:", 85))) // no release allows this owner
			if err != nil {
				return err
			}
			return errors.Join(fn(ctx), lock.Release(ctx))
		}
	}
}
