package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync"

	"github.com/warlock-go/warlock"
)

const (
	permitKey = "permits"
	limit     = 3
)

// takePermits takes permits in several goroutines until running ends.
func (w worker) takePermits(running context.Context) {
	do := warlock.NewSemaphore(w.server, permitKey, limit, w.ttl).Do
	if *api == "Acquire" {
		do = w.acquire
	}
	use := func(ctx context.Context) error { return do(ctx, w.usePermit) }
	var group sync.WaitGroup
	for range limit + 1 { // so that one goroutine waits in the local queue
		group.Go(func() {
			for running.Err() == nil {
				if err := withDeadlines(use); err != nil {
					log.Fatal(w.name, ": ", err)
				}
			}
		})
	}
	group.Wait()
}

// acquire runs fn with a permit from Acquire. The owner has the greatest length, and needs escapes.
func (w worker) acquire(ctx context.Context, fn func(context.Context) error) error {
	lock, err := warlock.Acquire(ctx, w.server, permitKey, w.ttl, warlock.WithLimit(limit),
		warlock.WithOwner(strings.Repeat("é:", 85)))
	if err != nil {
		return err
	}
	return errors.Join(fn(ctx), lock.Release(ctx))
}

// usePermit counts an acquisition and fails if holders exceed the limit. It
// assumes that no lease expires during the test.
func (w worker) usePermit(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx) // its deadline is for the wait
	holders, err := w.ledger.Incr(ctx, "holders").Result()
	if holders > limit {
		err = fmt.Errorf("%d permits are held, but the limit is %d", holders, limit)
	}
	return cmp.Or(err, w.ledger.Incr(ctx, w.name).Err(), w.ledger.Decr(ctx, "holders").Err())
}
