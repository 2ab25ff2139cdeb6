package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An env is the environment of a case. It is passed by value, so a case can adjust its copy.
type env struct {
	ctx context.Context
	tb  redistest.TB // owns servers, relays and clients; see scoped

	servers []*redistest.Server
	addrs   []string // where clients connect; all but a quorum use only the first

	delay      time.Duration // added to each round trip
	ttl        time.Duration
	window     time.Duration // how long one round measures one library
	patience   time.Duration // how long a request waits in the overload cases
	pool       int           // the size of a client's main pool, which is filled; 0 for the default
	ids        int           // how many IDs the memory case locks
	quorumOpts []warlock.Option
}

// scoped calls f, and then stops everything that f started.
func (e env) scoped(f func(env) error) (err error) {
	bed := new(redistest.Testbed)
	defer bed.Stop()
	e.tb = bed
	failure := redistest.Catch(func() { err = f(e) })
	return cmp.Or(failure, err)
}

// startServers starts three servers, each behind a relay. They start before any case needs a
// quorum because a new server does not vote until one TTL has passed.
func (e *env) startServers() {
	for range 3 {
		s := redistest.Start(e.tb)
		e.servers = append(e.servers, s)
		e.addrs = append(e.addrs, startRelay(e.tb, s.Addr, e.delay))
	}
}

// newRedis returns a go-redis client with default options, apart from e.pool.
func (e env) newRedis(addr string) *redis.Client {
	c := redis.NewClient(&redis.Options{Addr: addr, PoolSize: e.pool})
	e.tb.Cleanup(func() { _ = c.Close() })
	redistest.FillPools(e.tb, c, e.pool, 0)
	return c
}

// withDeadline returns the context that a goroutine passes to every library. The deadline is
// later than the TTL because rueidislock would otherwise shorten its lease to match.
func (e env) withDeadline() (context.Context, context.CancelFunc) {
	return context.WithTimeout(e.ctx, 30*e.ttl)
}

// ping returns the median round trip to the first server.
func (e env) ping() time.Duration {
	c := e.newRedis(e.addrs[0])
	var times []time.Duration
	for start := time.Now(); len(times) < 5 || time.Since(start) < e.window; {
		sent := time.Now()
		if err := c.Ping(e.ctx).Err(); err != nil {
			e.tb.Fatal(err)
		}
		times = append(times, time.Since(sent))
	}
	return quantile(times, 0.5)
}

// freshKey returns an unused key, so that no state carries over from an earlier round.
func freshKey() string { return "lock:" + rand.Text()[:10] }
