package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// A tryLoad is a set of goroutines of one client that try, without a pause, to lock keys that
// another client holds.
type tryLoad struct {
	goroutines int
	keys       int  // over which the goroutines are spread
	halfFree   bool // every other try is for a free key, which the goroutine then unlocks
}

// tryRates returns a case that compares the tries per second of all libraries under l.
func tryRates(l tryLoad) measureFunc { return compare(perSecond, l.prepare, triers...) }

func (l tryLoad) prepare(e env, lib library) trial {
	holder, c := lib.connect(e), lib.connect(e)
	return func() (sample, error) {
		prefix := freshKey()
		var held []locker
		for i := range l.keys {
			held = append(held, holder(fmt.Sprint(prefix, i)))
		}
		ctx, cancel := e.withDeadline() // rueidislock holds a lock only while its context lasts
		defer cancel()
		err := parallel(e, l.keys, func(_ context.Context, i int) error { return held[i].lock(ctx) })
		if err != nil {
			return sample{}, err
		}
		s, err := l.measure(e, c, prefix)
		unlock := func(_ context.Context, i int) error { return held[i].unlock(ctx) }
		return s, cmp.Or(err, parallel(e, l.keys, unlock))
	}
}

// measure runs the goroutines for one round. The keys that are held start with prefix.
func (l tryLoad) measure(e env, c client, prefix string) (sample, error) {
	var workers []*worker
	var free []locker
	for i := range l.goroutines {
		workers = append(workers, &worker{locker: c(fmt.Sprint(prefix, i%l.keys))})
		free = append(free, c(fmt.Sprint(prefix, ":free:", i)))
	}
	begin := time.Now().Add(e.window / 5)
	err := parallel(e, len(workers), func(ctx context.Context, i int) (err error) {
		w := workers[i]
		for n := i; w.last < e.window && err == nil; n++ {
			called := time.Since(begin)
			if l.halfFree && n%2 == 0 {
				err = free[i].tryFree(ctx)
			} else {
				err = w.locker.tryHeld(ctx)
			}
			w.record(called, time.Since(begin), e.window)
		}
		return err
	})
	return summarize(workers), err
}

// tryHeld makes a try that must be refused.
func (l locker) tryHeld(ctx context.Context) error {
	locked, err := l.try(ctx)
	if locked {
		return errors.New("acquired a held lock")
	}
	return err
}

// tryFree makes a try that must succeed, and unlocks.
func (l locker) tryFree(ctx context.Context) error {
	locked, err := l.try(ctx)
	if !locked {
		return cmp.Or(err, errors.New("a free lock was refused"))
	}
	return l.unlock(ctx)
}

// tried returns the results of locker.try for a library that reports a refusal as the error busy.
func tried(err, busy error) (bool, error) {
	if errors.Is(err, busy) {
		return false, nil
	}
	return err == nil, err
}
