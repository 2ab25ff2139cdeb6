package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"sync"

	"github.com/warlock-go/warlock"
)

const (
	permitKey = "permits"
	limit     = 3
)

// A doFunc runs fn while holding a permit.
type doFunc func(ctx context.Context, fn func(context.Context) error) error

var permitAPIs = map[string]func(worker) doFunc{
	"Semaphore": func(w worker) doFunc {
		return warlock.NewSemaphore(w.server, permitKey, limit, w.ttl).Do
	},
}

func init() {
	takePermits = func(running context.Context, api string, w worker) {
		do := permitAPIs[api](w)
		use := func(ctx context.Context) error { return do(ctx, w.usePermit) }
		var group sync.WaitGroup
		for range limit + 1 { // so that one goroutine waits in a Semaphore's local queue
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
