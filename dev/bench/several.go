package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/bsm/redislock"

	"github.com/warlock-go/warlock"
)

// The cases in this file lock several free keys in one call. mixed.go has those with contention.

// A doAll calls f with all keys locked, unless ctx ends first. It is safe for concurrent use.
type doAll func(ctx context.Context, keys []string, f func()) error

var warlockDoAll = library{name: "warlock", connectAll: func(e env) doAll {
	k := warlock.NewKeyed(e.newRedis(e.addrs[0]), "k:", e.ttl)
	return func(ctx context.Context, ids []string, f func()) error {
		return k.DoAll(ctx, ids, func(context.Context) error {
			f()
			return nil
		})
	}
}}

// redislockMulti is the only peer that locks several keys in one call. It retries every 5 ms.
var redislockMulti = library{name: "redislock", connectAll: func(e env) doAll {
	c := redislock.New(e.newRedis(e.addrs[0]))
	opts := &redislock.Options{RetryStrategy: redislock.LinearBackoff(5 * ms)}
	return func(ctx context.Context, keys []string, f func()) error {
		held, err := c.ObtainMulti(ctx, keys, e.ttl, opts)
		if err != nil {
			return err
		}
		f()
		return held.Release(context.WithoutCancel(ctx))
	}
}}

// warlockDoEach locks each key on a goroutine of its own, so that the requests are batched. It
// shows only what that costs: it does not call f.
var warlockDoEach = library{name: "warlock, Do", connectAll: func(e env) doAll {
	k := warlock.NewKeyed(e.newRedis(e.addrs[0]), "k:", e.ttl)
	return func(_ context.Context, ids []string, _ func()) error {
		return parallel(e, len(ids), func(ctx context.Context, i int) error {
			return k.Do(ctx, ids[i], nothing)
		})
	}
}}

// A keySet is the keys that one goroutine locks again and again.
type keySet struct {
	size    int
	newKeys bool // each call has keys that were never used
}

func (s keySet) String() string {
	if s.newKeys {
		return fmt.Sprint(s.size, " new")
	}
	return fmt.Sprint(s.size, " reused")
}

// sizes is a case with two rows for each of many keySets: warlock's rate of calls, compared with
// the peer's, and its CPU time for a key, compared with that of single calls. Its summary is
// that of the worst set.
func sizes(e env, p plan) (all result, err error) {
	for _, size := range []int{2, 8, 100, 1000} {
		for _, set := range []keySet{{size: size}, {size: size, newKeys: true}} {
			r, err := set.measure(e, plan{rounds: (p.rounds + 1) / 2})
			if err != nil {
				return all, fmt.Errorf("%v: %w", set, err)
			}
			all.rows = append(all.rows, r.rows...)
			all.summary.consider(r.summary)
		}
	}
	return all, nil
}

func (s keySet) measure(e env, p plan) (result, error) {
	cpu := make(map[string][]float64)
	prepare := func(e env, lib library) trial {
		do := lib.connectAll(e)
		return func() (sample, error) {
			before := cpuTime()
			got, calls, err := s.run(e, do)
			cpu[lib.name] = append(cpu[lib.name], float64(cpuTime()-before)/float64(calls*s.size))
			return got, err
		}
	}
	r, err := compare(perSecond, prepare, warlockDoAll, redislockMulti, warlockDoEach)(e, p)
	if err != nil {
		return r, err
	}
	rate := r.rows[0]
	rate[0], rate[2] = "warlock, "+s.String(), r.rows[1][2]
	ours, each := &series{scores: cpu[warlockDoAll.name]}, &series{scores: cpu[warlockDoEach.name]}
	saving := contest{metric: timeTaken, series: []*series{ours}}.ratios(each)
	median := duration(time.Duration(quantile(ours.scores, 0.5)))
	r.rows = [][7]string{rate, {"its CPU for a key", median, quartiles(saving)}}
	r.summary.ours += " for " + s.String()
	return r, nil
}

func (s keySet) prepare(e env, lib library) trial {
	do := lib.connectAll(e)
	return func() (sample, error) {
		got, _, err := s.run(e, do)
		return got, err
	}
}

// run makes calls for a window. It scores all but the first two, after which keys count as reused.
func (s keySet) run(e env, do doAll) (got sample, calls int, err error) {
	const warmUp = 2
	ctx, cancel := e.withDeadline()
	defer cancel()
	keys := numberedKeys(s.size)
	var spent time.Duration
	for ; err == nil && (calls <= warmUp || spent < e.window); calls++ {
		if s.newKeys {
			keys = numberedKeys(s.size)
		}
		called, wait := time.Now(), time.Duration(0)
		err = do(ctx, keys, func() { wait = time.Since(called) })
		if calls >= warmUp {
			spent += time.Since(called)
			got.waits = append(got.waits, wait)
		}
	}
	got.score = float64(len(got.waits)) / spent.Seconds()
	return got, calls, err
}

// numberedKeys returns n keys that were never used.
func numberedKeys(n int) []string {
	prefix, keys := freshKey()+":", make([]string, n)
	for i := range keys {
		keys[i] = prefix + strconv.Itoa(i)
	}
	return keys
}
