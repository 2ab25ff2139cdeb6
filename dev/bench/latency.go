package main

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"
)

// repeat returns a trial that calls measure until the window is over, and scores the median.
func repeat(e env, measure func(context.Context) ([]time.Duration, error)) trial {
	return func() (s sample, err error) {
		ctx, cancel := e.withDeadline()
		defer cancel()
		for start := time.Now(); len(s.waits) == 0 || time.Since(start) < e.window; {
			waits, err := measure(ctx)
			if err != nil {
				return s, err
			}
			s.waits = append(s.waits, waits...)
		}
		s.score = float64(quantile(s.waits, 0.5))
		return s, nil
	}
}

// handOff measures the time from one client's unlock call until a waiting client has the lock.
func handOff(e env, lib library) trial {
	holder, waiter := lib.connect(e), lib.connect(e)
	// Slow pollers are sampled on many keys at once to save time. The others are sampled one at
	// a time, because many fast pollers would load the machine and so distort their own result.
	keys := 1
	if lib.poll > 10*time.Millisecond {
		keys = 32
	}
	// The lock is held for one to two spans. The first lets the waiter settle. The second is a
	// multiple of a slow poller's period, so the unlock falls on a uniformly random phase.
	span := 2 * max(lib.poll, time.Millisecond+3*e.delay)
	e.window *= 2 // most of it is spent holding the lock
	return repeat(e, func(context.Context) ([]time.Duration, error) {
		var holders, waiters []locker
		for range keys {
			key := freshKey()
			holders, waiters = append(holders, holder(key)), append(waiters, waiter(key))
		}
		waits := make([]time.Duration, keys)
		return waits, parallel(e, keys, func(ctx context.Context, i int) (err error) {
			waits[i], err = handOffAfter(ctx, holders[i], waiters[i], span+rand.N(span))
			return err
		})
	})
}

func handOffAfter(
	ctx context.Context, holder, waiter locker, hold time.Duration,
) (time.Duration, error) {
	if err := holder.lock(ctx); err != nil {
		return 0, err
	}
	var unlocked time.Time
	var unlockErr error
	var group sync.WaitGroup
	group.Go(func() {
		sleep(hold) // a Go timer would tend to fire together with the poller's
		unlocked = time.Now()
		unlockErr = holder.unlock(ctx)
	})
	err := waiter.lock(ctx)
	acquired := time.Now()
	group.Wait()
	if err = cmp.Or(err, unlockErr); err != nil {
		return 0, err
	}
	if acquired.Before(unlocked) {
		return 0, errors.New("the lock failed: the waiter acquired it before the unlock")
	}
	return acquired.Sub(unlocked), waiter.unlock(ctx)
}

// takeover measures the time to acquire a lock that another client has just used twice, which
// is when retention begins.
func takeover(e env, lib library) trial {
	previous, next := lib.connect(e), lib.connect(e)
	return repeat(e, func(ctx context.Context) ([]time.Duration, error) {
		key := freshKey()
		used, wanted := previous(key), next(key)
		if err := cmp.Or(used.cycle(ctx), used.cycle(ctx)); err != nil {
			return nil, err
		}
		start := time.Now()
		if err := wanted.lock(ctx); err != nil {
			return nil, err
		}
		return []time.Duration{time.Since(start)}, wanted.unlock(ctx)
	})
}

// burst measures the time until burstSize goroutines of one client all hold a permit.
func burst(e env, lib library) trial {
	c := lib.connect(e)
	return repeat(e, func(ctx context.Context) ([]time.Duration, error) {
		key := freshKey()
		var permits []locker
		for range burstSize {
			permits = append(permits, c(key))
		}
		start := time.Now()
		acquire := func(ctx context.Context, i int) error { return permits[i].lock(ctx) }
		if err := parallel(e, burstSize, acquire); err != nil {
			return nil, err
		}
		elapsed := time.Since(start)
		release := func(ctx context.Context, i int) error { return permits[i].unlock(ctx) }
		return []time.Duration{elapsed}, parallel(e, burstSize, release)
	})
}
