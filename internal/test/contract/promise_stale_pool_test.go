package contract_test

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests, the pooled connections stop working, but a new one would reach the master.

// staleFaults make the open connections of a Link useless.
var staleFaults = map[string]func(*redistest.Link){
	"silent":    (*redistest.Link).Silence,
	"read-only": (*redistest.Link).Demote,
	"closed":    (*redistest.Link).HangUp,
	"reset":     (*redistest.Link).Reset,
}

// A staleSetup describes a process. Its dials are as slow as with TLS.
type staleSetup struct {
	way       string               // of lockWays; "Mutex" by default
	locks     int                  // 1 by default
	ttl       time.Duration        // staleTTL by default
	roundTrip time.Duration        // 10 ms by default
	idle      int                  // connections in each pool; 15 by default
	option    func(*redis.Options) // may be nil
	hooked    bool
}

// ordinarySetups returns setups for which the manual promises that all calls recover.
func ordinarySetups() map[string]staleSetup {
	minIdle := func(o *redis.Options) { o.PoolSize, o.MinIdleConns = 40, 20 }
	setups := map[string]staleSetup{
		"many Mutexes": {locks: 20, idle: 25},
		"many IDs":     {locks: 20, idle: 25, way: "Keyed"},
		"hook":         {hooked: true},
		"no retries":   {option: locktest.NoRetries},
		"FIFO":         {option: func(o *redis.Options) { o.PoolFIFO = true }},
		// go-redis replaces each connection that is taken, and puts the new one first.
		"MinIdleConns": {locks: 20, idle: 40, option: minIdle},
	}
	for way := range lockWays {
		setups[way] = staleSetup{way: way}
	}
	return setups
}

// A staleProcess is a running staleSetup.
type staleProcess struct {
	staleSetup
	lock  lockByID
	spoil func() // fills the pools, and applies the fault to all their connections
}

// run runs test, which must leave no key locked. Closed connections are routine, as after an idle
// timeout, so nothing may be logged about them.
func (c staleSetup) run(t *testing.T, fault string, test func(*testing.T, staleProcess)) {
	c.way = cmp.Or(c.way, "Mutex")
	c.locks = cmp.Or(c.locks, 1)
	c.ttl = cmp.Or(c.ttl, staleTTL)
	c.idle = cmp.Or(c.idle, 15)
	if c.option != nil {
		redistest.AllowPoolWaits(t)
	}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		servers, clients := c.connect(t, s)
		var log redistest.Log
		lock := lockWays[c.way](clients, c.ttl, warlock.WithLogger(log.Logger()))
		test(t, staleProcess{staleSetup: c, lock: lock, spoil: func() {
			time.Sleep(c.ttl / 50) // a quorum's last votes still use connections
			for _, client := range clients {
				redistest.FillPools(t, client.(*redis.Client), c.idle, min(c.idle, stalePool))
			}
			for _, s := range servers {
				s.Link.SetDelay(cmp.Or(c.roundTrip, 10*time.Millisecond) / 2)
				s.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
				staleFaults[fault](s.Link)
			}
		}})
		time.Sleep(time.Second)
		for _, s := range servers {
			if left := s.Do("KEYS", locktest.Prefix+"*").([]any); len(left) > 0 {
				t.Errorf("still locked: %v", left)
			}
		}
		if (fault == "closed" || fault == "reset") && log.String() != "" {
			t.Errorf("logged:\n%s", &log)
		}
	})
}

// connect returns servers that take no time yet, so that filling a pool uses up no lease.
func (c staleSetup) connect(
	t *testing.T, s *redistest.Server,
) ([]*redistest.Server, []redis.UniversalClient) {
	options := []func(*redis.Options){manyConnections}
	if c.option != nil {
		options = append(options, c.option)
	}
	servers, clients := staleServers(t, s, c.way, options...)
	for i, s := range servers {
		s.Link.SetDelay(0)
		if c.hooked {
			clients[i].AddHook(redistest.Hook{})
		}
	}
	return servers, clients
}

// forStalePools runs test for each setup and fault.
func forStalePools(
	t *testing.T, setups map[string]staleSetup, test func(*testing.T, staleProcess),
) {
	setups = redistest.Sample(setups, "Mutex", "Keyed", "WithReplicas", "quorum", "no retries")
	for name, setup := range setups {
		for fault := range redistest.SampleFor(name, setups, staleFaults) {
			t.Run(name+"/"+fault, func(t *testing.T) { setup.run(t, fault, test) })
		}
	}
}

func TestPromiseLeaseOutlivesItsConnections(t *testing.T) {
	const ms = time.Millisecond
	setups := ordinarySetups()
	// At one round trip for each connection, no renewal would get through in time.
	setups["the default pool of 64 CPUs"] = staleSetup{
		ttl: 5 * time.Second, roundTrip: 50 * ms, idle: 640,
		option: func(o *redis.Options) { o.PoolSize = 640 },
	}
	setups["a short TTL"] = staleSetup{ttl: 600 * ms, roundTrip: 2 * ms}
	setups["a TTL of 40 round trips"] = staleSetup{ttl: 6 * time.Second, roundTrip: 150 * ms}
	setups["a short ReadTimeout"] = staleSetup{
		way: "Keyed", option: func(o *redis.Options) { o.ReadTimeout = 50 * ms },
	}
	// Two attempts at a renewal that hang fill both pools.
	setups["pools of one"] = staleSetup{idle: 1, option: func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize = 1, 1
		o.MaxRetries = -1
	}}
	forStalePools(t, setups, func(t *testing.T, p staleProcess) {
		release := p.lock.hold(t, p.locks)
		p.spoil()
		time.Sleep(2 * p.ttl)
		release()
	})
}

// A release waits a second for its first reply, and a few round trips for a new connection.
func TestPromiseReleaseOutlivesItsConnections(t *testing.T) {
	forStalePools(t, ordinarySetups(), func(t *testing.T, p staleProcess) {
		release := p.lock.hold(t, p.locks)
		p.spoil()
		takesAtMost(t, 1500*time.Millisecond, "the release", release)
	})
}

func TestPromiseCallOutlivesItsConnections(t *testing.T) {
	forStalePools(t, ordinarySetups(), func(t *testing.T, p staleProcess) {
		mustMatch(t, p.lock(t.Context(), locktest.ID, noWork), nil)
		wantLocksAfterSpoiling(t, p)
	})
}

// A client's first request takes another path.
func TestFirstCallOutlivesItsConnections(t *testing.T) {
	forStalePools(t, ordinarySetups(), wantLocksAfterSpoiling)
}

func wantLocksAfterSpoiling(t *testing.T, p staleProcess) {
	p.spoil()
	var release func()
	takesAtMost(t, 2*time.Second, "locking", func() { release = p.lock.hold(t, p.locks) })
	release()
}

// Calls with a short deadline keep arriving for a free key, and share a request that hangs. If
// they do not overlap, that request is canceled.
func TestPromiseCallsRecoverFromSilentConnections(t *testing.T) {
	const deadline = 300 * time.Millisecond
	for way := range redistest.Sample(lockWays, "Keyed") {
		for _, interval := range []time.Duration{deadline / 3, deadline * 3 / 2} {
			t.Run(fmt.Sprint(way, "/", interval), func(t *testing.T) {
				setup := staleSetup{way: way, option: locktest.NoRetries}
				setup.run(t, "silent", func(t *testing.T, p staleProcess) {
					mustMatch(t, p.lock(t.Context(), locktest.ID, noWork), nil)
					p.spoil()
					recovered := time.Now().Add(2 * time.Second)
					callEvery(interval, 3*time.Second, func(string) {
						late := time.Since(recovered)
						err := p.lock(deadlineIn(t, deadline), locktest.ID, noWork)
						if err != nil && late >= 0 {
							t.Errorf("%v after calls should have recovered: %v", late, err)
						}
					})
				})
			})
		}
	}
}

// A failover or a proxy's reload may break the connections again and again.
func TestPoolThatBreaksAgainAtOnce(t *testing.T) {
	for _, fault := range []string{"read-only", "reset", "closed"} {
		t.Run(fault, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Link.SetDelay(time.Millisecond)
				client := s.Client(locktest.NoRetries, manyConnections)
				try := lockWith("TryDo", client)
				mustMatch(t, try(t.Context(), locktest.ID, noWork), nil)
				for range 5 {
					redistest.FillPools(t, client, 8, 0)
					staleFaults[fault](s.Link)
					mustMatch(t, try(deadlineIn(t, 250*time.Millisecond), locktest.ID, noWork), nil)
				}
			})
		})
	}
}

// A load balancer has forgotten only the connections that were idle for long. Many leases are
// renewed at once, so most of their requests get those.
func TestLeasesOutliveConnectionsBehindHealthyOnes(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(manyConnections, locktest.NoRetries)
		release := lockWith("Mutex", client).hold(t, 20)
		redistest.FillPools(t, client, 0, stalePool)
		returnSilent := takeConnections(t, client, stalePool)
		s.Link.SetDelay(5 * time.Millisecond)
		s.Link.Silence()
		returnHealthy := takeConnection(t, client)
		returnSilent()
		returnHealthy() // the pool is a stack
		time.Sleep(2 * staleTTL)
		release()
	})
}

// The program's commands and other locks would fill both pools before a request is overdue, and
// keep them full for longer than the leases last.
func TestPromiseLeaseOutlivesABusyClientsConnections(t *testing.T) {
	for _, interval := range redistest.SampleFirst(15*time.Millisecond, 4*time.Millisecond) {
		t.Run(fmt.Sprint("prompt/", interval), func(t *testing.T) {
			silenceBusyClient(t, 3*time.Second, interval, 0)
		})
		// Slow replies keep more connections busy, and make a request overdue later.
		t.Run(fmt.Sprint("slow/", interval), func(t *testing.T) {
			silenceBusyClient(t, 5*time.Second, interval, 2*time.Second)
		})
	}
}

// silenceBusyClient holds locks through a client that begins another call at each interval. Its
// connections go silent, after Redis has replied slowly for slowFor.
func silenceBusyClient(t *testing.T, ttl, interval, slowFor time.Duration) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		client := s.Client(func(o *redis.Options) { o.PoolSize = 10 })
		var group sync.WaitGroup
		defer group.Wait()
		for i := range 30 {
			m := warlock.NewMutex(client, fmt.Sprint("held:", i), ttl, silently)
			locktest.Lock(t, m)
			defer locktest.Unlock(t, m)
		}
		redistest.FillPools(t, client, 10, 10)
		if slowFor > 0 {
			s.Link.SetNeighbor(func() time.Duration { return 100 * time.Millisecond })
			group.Go(func() {
				callEvery(interval, slowFor, func(key string) {
					mustMatch(t, warlock.Do(t.Context(), client, "early"+key, ttl, noWork, silently), nil)
				})
			})
			time.Sleep(slowFor)
			s.Link.SetNeighbor(nil)
		}
		s.Link.Silence()
		for range 10 {
			group.Go(func() { client.Get(t.Context(), "cached") })
		}
		s.WaitIdle()
		callEvery(interval, time.Second, func(key string) {
			err := warlock.Do(deadlineIn(t, 2*time.Second), client, key, ttl, noWork, silently)
			mustMatch(t, err, nil)
		})
		time.Sleep(2 * ttl)
	})
}

// The program keeps all its connections busy with reads, which a former master answers.
func TestLeaseOutlivesBusyReadOnlyConnections(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(5 * time.Millisecond)
		s.Link.SetReplicas(0) // so that WAIT is a slow read
		client := s.Client(manyConnections)
		release := lockWith("Mutex", client).hold(t, 1)
		time.AfterFunc(2*time.Second, s.Link.Demote)
		callEvery(20*time.Millisecond, 3*staleTTL/2, func(string) {
			client.Do(t.Context(), "wait", 1, 900)
		})
		release()
	})
}

// Other calls hang on silent connections, and use up the connections that locks may have. They must
// hold back neither a renewal nor a release.
func TestPromiseHangingCallsDoNotBlockHolders(t *testing.T) {
	setup := staleSetup{way: "TryDo", idle: 50, option: func(o *redis.Options) {
		o.ReadTimeout = 2 * staleTTL
	}}
	setup.run(t, "silent", func(t *testing.T, p staleProcess) {
		releaseLater := p.lock.hold(t, 1)
		var unlocked time.Time
		err := p.lock(t.Context(), locktest.ID, func(context.Context) error {
			p.spoil()
			go callEvery(15*time.Millisecond, 600*time.Millisecond, func(id string) {
				_ = p.lock(t.Context(), id, noWork) // only the request matters
			})
			time.Sleep(600 * time.Millisecond)
			unlocked = time.Now()
			return nil
		})
		if took := time.Since(unlocked); err != nil || took > 1500*time.Millisecond {
			t.Errorf("release: %v after %v", err, took)
		}
		time.Sleep(2 * staleTTL)
		releaseLater()
	})
}

func TestListAfterAnIdleTimeout(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := idleClient(t, s)
		m := mutexOf(client)
		locktest.Lock(t, m)
		s.Link.HangUp()
		found := 0
		for _, err := range warlock.List(t.Context(), client, "") {
			mustMatch(t, err, nil)
			found++
		}
		if found != 1 {
			t.Errorf("found %d locks, want 1", found)
		}
		locktest.Unlock(t, m)
	})
}

// An AutoPipeliner sends even single commands through the pool for pipelines.
func TestAutoPipelinerAfterAnIdleTimeout(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		auto, err := idleClient(t, s).AutoPipeline()
		mustMatch(t, err, nil)
		defer auto.Close()
		m := warlock.NewMutex(auto, locktest.Key, staleTTL)
		locktest.LockOnce(t, m)
		s.Link.HangUp()
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		locktest.Unlock(t, m)
	})
}
