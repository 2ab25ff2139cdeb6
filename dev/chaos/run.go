package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	workerCount = 6
	ttl         = time.Second
)

// lockKeys hash to four cluster slots: three far apart, and one close to another.
var lockKeys = []string{prefix + "a", prefix + "b", prefix + "c", prefix + "d"}

// A plan configures how scenarios are run.
type plan struct {
	seed      uint64
	duration  time.Duration   // how long load and faults last
	lastStart checker.Instant // no scenario starts after this, unless it is 0
	program   string          // executable that the workers run
	keep      string          // directory for histories with violations, or empty
	progress  func(what string, grants int)
}

var errInterrupted = errors.New("interrupted")

// A scenarioRun is a running scenario.
type scenarioRun struct {
	*testbed
	*scenario
	*plan
	ctx        context.Context // canceled on interrupt
	rng        *rand.Rand
	keys       []string
	backend    *backend
	network    *network
	workers    *workers
	recorder   *checker.Recorder
	store      *Store
	fault      string // name of the current fault
	faultCount int
	closedIdle int // fewest idle connections closed in either half of the quiet spell

	failovers []failover
	unwatch   func() // stops watchClock
}

// run runs a scenario and checks its history. An error means that the harness
// failed, not the lock.
func (sc *scenario) run(ctx context.Context, p *plan) (v *verdict, err error) {
	t := new(testbed)
	defer t.Stop()
	r := newScenarioRun(ctx, t, sc, p)
	failed := redistest.Catch(func() {
		r.setUp()
		r.injectFaults()
		if ctx.Err() == nil { // Ctrl-C also kills the servers
			v = r.finish()
		}
	})
	switch {
	case ctx.Err() != nil:
		return nil, errInterrupted
	case failed != nil:
		return nil, fmt.Errorf("scenario %s: %w", sc.name, failed)
	}
	return v, r.save(v)
}

func newScenarioRun(ctx context.Context, t *testbed, sc *scenario, p *plan) *scenarioRun {
	name := fnv.New64()
	_, _ = name.Write([]byte(sc.name)) // never fails
	return &scenarioRun{
		testbed: t, scenario: sc, plan: p, ctx: ctx, keys: lockKeys,
		rng:   rand.New(rand.NewPCG(p.seed, name.Sum64())),
		store: newStore(len(lockKeys)),
		recorder: checker.NewRecorder(&checker.History{
			TTL: sc.ttl(), Keys: lockKeys, Goroutines: goroutines,
			Servers: quorumSize(sc.backend), Began: now(),
		}),
	}
}

// setUp starts servers, proxies and workers.
func (r *scenarioRun) setUp() {
	r.progress("starting", 0)
	r.unwatch = watchClock(r.recorder)
	r.Cleanup(r.unwatch)
	r.backend = newBackend(r.testbed, r.scenario.backend)
	r.network = newNetwork(r.testbed, workerCount, r.backend.dialable())
	for slot := range workerCount {
		if r.linkDelay > 0 {
			r.network.slow(ofSlots([]int{slot}), requests, r.linkDelay, 0)
			r.network.slow(ofSlots([]int{slot}), replies, r.linkDelay, 0)
		}
	}
	socket := filepath.Join(r.TempDir(), "store")
	stop, err := r.store.serve(socket)
	r.must(err)
	r.Cleanup(stop)
	r.workers = &workers{
		testbed: r.testbed, program: r.program, recorder: r.recorder,
		running: make([]*workerProcess, workerCount),
	}
	r.workers.newJob = func(process, slot int) *job {
		return &job{
			Process: process, Slot: slot, Seed: r.seed, Backend: r.backend.kind,
			Addrs: r.backend.addrs(), Proxies: r.network.proxiesOf(slot), Store: socket,
			TTL: r.ttl(), Keys: r.keys, Load: r.scenario.load,
			CA: r.backend.ca, Cert: r.backend.cert,
		}
	}
	r.Cleanup(r.workers.killAll)
	for slot := range workerCount {
		r.workers.start(slot)
	}
}

// injectFaults runs the load for the planned time, with a fault every one to
// three seconds.
func (r *scenarioRun) injectFaults() {
	end := now().Add(r.duration)
	for {
		pause := r.randomTime(time.Second, 3*time.Second)
		if len(r.scenario.faults) == 0 || now().Add(pause) > end {
			break
		}
		r.waitUntil(now().Add(pause))
		r.inject(r.scenario.faults[r.rng.IntN(len(r.scenario.faults))])
		if r.ctx.Err() != nil {
			return
		}
	}
	r.waitUntil(end)
	if r.last != nil && r.ctx.Err() == nil {
		r.inject(*r.last)
		r.wait(time.Second) // the load must work afterward
	}
}

func (r *scenarioRun) inject(f fault) {
	r.fault = f.name
	r.progress(f.name, r.recorder.Grants())
	f.inject(r)
	r.faultCount++
}

// finish stops the load, looks for leaks and checks the history.
func (r *scenarioRun) finish() *verdict {
	r.progress("finishing", r.recorder.Grants())
	if r.backend.kind == clocked {
		r.fault = "clock restored"
		r.setClock(0)
	}
	if r.killAtEnd {
		r.workers.killAll()
	} else {
		r.workers.finish(30 * time.Second)
	}
	left := r.leakedSubscriptions()
	r.workers.wait()
	left = append(left, r.leakedKeys()...)
	r.unwatch()
	r.progress("checking", r.recorder.Grants())
	return r.check(left)
}

// wait waits for d, or until the run is interrupted.
func (r *scenarioRun) wait(d time.Duration) {
	select {
	case <-time.After(d):
	case <-r.ctx.Done():
	}
}

// waitUntil waits until end, updating the progress bar.
func (r *scenarioRun) waitUntil(end checker.Instant) {
	const step = 100 * time.Millisecond
	for left := end.Since(now()); left > 0 && r.ctx.Err() == nil; left = end.Since(now()) {
		r.wait(min(left, step))
		r.progress("", r.recorder.Grants())
	}
}

// randomTime returns a random duration in [least, most).
func (r *scenarioRun) randomTime(least, most time.Duration) time.Duration {
	return least + time.Duration(r.rng.Int64N(int64(most-least)))
}

// randomSlots returns between least and most distinct random slots.
func (r *scenarioRun) randomSlots(least, most int) []int {
	return r.rng.Perm(workerCount)[:least+r.rng.IntN(most-least+1)]
}

// leakedSubscriptions finds subscriptions that remain although no worker is waiting.
func (r *scenarioRun) leakedSubscriptions() []checker.Violation {
	f := &checker.Findings{Checker: "leaks"}
	for _, server := range r.backend.servers {
		var list string
		poll(5*time.Second, func() bool {
			all, err := server.Admin.Do(context.Background(),
				"CLIENT", "LIST", "TYPE", "pubsub").Text()
			r.must(err)
			list = ""
			for l := range strings.Lines(all) {
				if !strings.Contains(l, " name=sentinel-") {
					list += l
				}
			}
			return list == ""
		})
		if list != "" {
			f.Add(checker.AllKeys, "subscriptions remain without waiters:\n%s", list)
		}
	}
	return f.Violations
}

// leakedKeys finds keys that do not expire in time. After the load, only a lock's
// fence and the dead waiters in its queue may remain for a while.
func (r *scenarioRun) leakedKeys() []checker.Violation {
	f := &checker.Findings{Checker: "leaks"}
	// A fence outlives its lease by two minutes, or longer if the clock was set
	// back behind its tokens.
	most := r.ttl() + 4*time.Minute
	for _, server := range r.backend.masters() {
		var left []string
		poll(2*r.ttl()+3*time.Second, func() bool {
			left = nil
			for _, key := range server.Keys() {
				switch d := server.TTL(key); {
				case d == gone || key == epochKey && d > 0:
				case d == noExpiry || d > most:
					f.Add(checker.AllKeys, "key %q has a TTL of %v", key, d)
				case !strings.HasSuffix(key, ":fence"):
					left = append(left, key)
				}
			}
			return len(left) == 0 || len(f.Violations) > 0
		})
		if len(left) > 0 {
			f.Add(checker.AllKeys, "keys remain after the load: %q", left)
		}
	}
	return f.Violations
}

// epochKey holds a quorum server's epoch record, which outlasts the load.
const epochKey = "warlock:quorum:memory"

// Special PTTL replies, as go-redis returns them.
const (
	gone     = time.Duration(-2)
	noExpiry = time.Duration(-1)
)

// poll waits until cond is true or timeout elapses.
func poll(timeout time.Duration, cond func() bool) {
	for limit := now().Add(timeout); !cond() && now() < limit; {
		time.Sleep(20 * time.Millisecond)
	}
}
