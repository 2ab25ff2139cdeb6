package main

import (
	"context"
	"log/slog"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// noLocks is the Contender that sends nothing. It shows how many of the program's commands the
// trouble alone fails.
func noLocks(*redis.Client, conditions.Load, *slog.Logger) conditions.Locks { return unlocked{} }

type unlocked struct{}

func (unlocked) Do(_ context.Context, _ string, work func()) { work() }

func (unlocked) Hold(string) (release func() (lost bool), err error) {
	return func() bool { return false }, nil
}
