package main

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A neighborhood is a stream of calls for new keys, on a server that other programs keep busy with
// slow commands. Its times are multiples of env.patience, so that a test can shorten them.
type neighborhood struct {
	shortest, longest float64 // how long the others' commands take
	deadline          float64 // of a call
	rate              float64 // calls per second
	metric            metric  // perSecond for the calls served, or timeTaken for their p90 wait
}

const (
	neighborPool = 40

	calmPeriod    = 10  // how long calls arrive before the others' commands begin
	troublePeriod = 100 // and afterwards; these calls are scored
)

// bareSet has a connection for all calls that overlap in these cases, and never unlocks. So it
// shows the server's own limit.
var bareSet = library{name: "a bare SET", connect: func(e env) client {
	e.pool = 250
	c := e.newRedis(e.addrs[0])
	return func(key string) locker {
		set := func(ctx context.Context) error { return c.SetNX(ctx, key, "", e.ttl).Err() }
		return locker{lock: set, unlock: nothing}
	}
}}

// compare returns a case for libs, of which the first is warlock. A round takes long and leaves the
// CPUs idle, so all libraries run at once. Each has its own server, with the same slow commands.
func (n neighborhood) compare(libs ...library) measureFunc {
	return func(e env, p plan) (result, error) {
		e.pool = neighborPool
		c, seed := contest{metric: n.metric, atOnce: true}, rand.Uint64()
		for _, lib := range withControl(libs) {
			seeds := rand.New(rand.NewPCG(seed, 0))
			t := func() (s sample, err error) {
				err = e.scoped(func(e env) (err error) {
					s, err = n.run(e, lib, seeds.Uint64())
					return err
				})
				return s, err
			}
			c.series = append(c.series, &series{name: lib.name, trial: t, waits: histogram{}})
		}
		r, err := plan{rounds: (p.rounds + 4) / 5}.run(c)
		r.unsettled = false // the control shows chance here, not a drift in the machine's speed
		return r, err
	}
}

func (e env) patiences(n float64) time.Duration { return time.Duration(n * float64(e.patience)) }

// run scores one round.
func (n neighborhood) run(e env, lib library, seed uint64) (s sample, err error) {
	server := redistest.Start(e.tb, "--enable-debug-command", "local")
	e.addrs = []string{server.Addr}
	c := lib.connect(e)
	var unlocks sync.WaitGroup
	defer unlocks.Wait()
	n.call(e, c, calmPeriod, seed, &unlocks)

	troubled, relieve := context.WithCancel(e.ctx)
	others := make(chan error)
	for _, pause := range []time.Duration{10 * ms, 30 * ms} {
		other, random := server.Client(), rand.New(rand.NewPCG(seed, uint64(pause)))
		go func() { others <- n.keepBusy(troubled, e, other, random, pause) }()
	}
	s.waits = n.call(e, c, troublePeriod, seed, &unlocks)
	relieve()
	s.score = n.score(e, s.waits)
	return s, errors.Join(<-others, <-others, e.ctx.Err())
}

// call makes the calls of one period, and returns their waits. Their unlocks may still be running.
func (n neighborhood) call(
	e env, c client, period float64, seed uint64, unlocks *sync.WaitGroup,
) []time.Duration {
	waits := make([]time.Duration, int(math.Round(n.rate*e.patiences(period).Seconds())))
	arrivals := rand.New(rand.NewPCG(seed, 0))
	var waiting sync.WaitGroup
	for i := range waits {
		l, arrival := c(freshKey()), e.patiences(arrivals.Float64()*period)
		waiting.Go(func() {
			select {
			case <-time.After(arrival):
			case <-e.ctx.Done():
			}
			var err error
			if waits[i], err = waitFor(e.ctx, l, e.patiences(n.deadline)); err == nil {
				unlocks.Go(func() { _ = l.unlock(e.ctx) }) // no other call needs this key
			}
		})
	}
	waiting.Wait()
	return waits
}

// keepBusy is one of the other programs. It pauses between its commands, until ctx ends.
func (n neighborhood) keepBusy(
	ctx context.Context, e env, c *redis.Client, random *rand.Rand, pause time.Duration,
) error {
	for ; ctx.Err() == nil; time.Sleep(pause) {
		busy := e.patiences(n.shortest + random.Float64()*(n.longest-n.shortest))
		if err := c.Do(e.ctx, "debug", "sleep", busy.Seconds()).Err(); err != nil {
			return err
		}
	}
	return nil
}

// waitFor locks l, and returns how long that took, or the deadline if it failed or took longer.
func waitFor(ctx context.Context, l locker, deadline time.Duration) (time.Duration, error) {
	called := time.Now()
	ctx, cancel := context.WithTimeout(ctx, deadline)
	defer cancel()
	if err := l.lock(ctx); err != nil {
		return deadline, err
	}
	return min(time.Since(called), deadline), nil
}

func (n neighborhood) score(e env, waits []time.Duration) float64 {
	if n.metric == timeTaken {
		return float64(quantile(waits, 0.9))
	}
	served := 0.0
	for _, wait := range waits {
		if wait < e.patiences(n.deadline) {
			served++
		}
	}
	return served / e.patiences(troublePeriod).Seconds()
}
