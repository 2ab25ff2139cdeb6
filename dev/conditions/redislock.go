package main

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// plainClient is the Contender for redislock, which sends each request as it comes. It has neither
// quorums nor a wait for replicas, so it locks on the first server alone.
func plainClient(
	clients []redis.UniversalClient, load conditions.Load, _ *slog.Logger,
) conditions.Locks {
	return redislocks{client: redislock.New(clients[0]), load: load}
}

type redislocks struct {
	client *redislock.Client
	load   conditions.Load
}

func (r redislocks) Do(ctx context.Context, id string, work func()) {
	var opts redislock.Options
	if r.load.Way != conditions.Try {
		opts.RetryStrategy = redislock.LinearBackoff(16 * time.Millisecond)
	}
	if l, err := r.client.Obtain(ctx, id, r.load.TTL, &opts); err == nil {
		work()
		_ = l.Release(context.Background()) // or it expires
	}
}

// Hold refreshes the lock at each third of its TTL, because redislock leaves that to the program.
func (r redislocks) Hold(id string) (release func() (lost bool), err error) {
	ttl := r.load.TTL
	ctx, cancel := context.WithCancel(context.Background())
	end := time.Now().Add(ttl)
	l, err := r.client.Obtain(ctx, id, ttl, nil)
	lost := make(chan bool, 1)
	refresh := func() bool {
		for {
			select {
			case <-ctx.Done():
				return time.Now().After(end)
			case <-time.After(ttl / 3):
			}
			sent := time.Now()
			switch err := l.Refresh(ctx, ttl, nil); {
			case time.Now().After(end) || errors.Is(err, redislock.ErrNotObtained):
				return true
			case err == nil:
				end = sent.Add(ttl)
			}
		}
	}
	if err == nil {
		go func() { lost <- refresh() }()
	}
	return func() bool {
		cancel()
		return <-lost
	}, err
}
