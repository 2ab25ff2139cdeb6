package main

import "time"

// A scenario is a load, the backend it runs on, and the faults to inject, all
// equally likely.
type scenario struct {
	name      string
	backend   string // backend kind
	load      load
	linkDelay time.Duration // one-way latency between workers and servers
	faults    []fault
	killAtEnd bool   // end the run by killing all workers at once
	last      *fault // injected once after the planned time, however short that is; or nil
}

// ttl returns the TTL of the scenario's locks.
func (sc *scenario) ttl() time.Duration {
	if usesTLS(sc.backend) {
		return tlsTTL
	}
	return ttl
}

// usual is the default load. The holds of long last long enough to need renewals.
var (
	usual = load{Reads: 0.5, Hold: 200 * time.Millisecond}
	long  = load{Reads: 0.5, Hold: time.Second}
)

// retained is a load with retention, where most holds are by the retaining worker.
var retained = load{Reads: 0.5, Hold: 50 * time.Millisecond, Retains: true}

// writers is the usual load without readers, which a quorum does not support.
var writers = load{Hold: 200 * time.Millisecond}

// longWriters is like writers, with holds long enough to need renewals.
var longWriters = load{Hold: time.Second}

// durable returns the usual load with WithReplicas(replicas).
func durable(replicas int) load {
	l := usual
	l.Replicas = replicas
	return l
}

var scenarios = []scenario{
	{name: "calm", backend: single, load: usual},
	{name: "crash", backend: single, load: usual, faults: []fault{killWorkers}, killAtEnd: true},
	{name: "stop", backend: single, load: usual, faults: []fault{stopWorkers}},
	{name: "readers", backend: single,
		load:   load{Reads: 0.97, Hold: 3 * ttl / 2, Even: true},
		faults: []fault{killWorkers, stopWorkers}},
	{name: "churn", backend: single,
		load:      load{Hold: 200 * time.Millisecond, Single: true, Pause: 400 * time.Millisecond},
		linkDelay: 10 * time.Millisecond},
	{name: "slow", backend: single, load: long, faults: []fault{latency, slowThenGone}},
	{name: "cut", backend: single, load: usual, faults: []fault{cutLinks, halfOpen, dropReplies}},
	{name: "clients", backend: single, load: usual,
		faults: []fault{killPubSub, killNormal, pauseServer, flushScripts}},
	{name: "restart, kept", backend: appendOnly, load: usual, faults: []fault{restartKept}},
	{name: "restart, empty", backend: single, load: usual, faults: []fault{restartEmpty}},
	{name: "memory", backend: single, load: usual, faults: []fault{fillMemory}},
	{name: "deleted", backend: single, load: long,
		faults: []fault{deleteLock, deleteLock, deleteLock, deleteAll}},
	{name: "shares", backend: single,
		load: load{Reads: 0.8, Hold: 400 * time.Millisecond}, faults: []fault{releaseReaders}},
	{name: "refused", backend: single, load: usual, faults: []fault{noReplicas, readOnly}},
	{name: "clock", backend: clocked, load: usual, faults: []fault{moveClock}},
	{name: "sentinel", backend: sentinel, load: usual,
		faults: []fault{killMaster, stopMaster, manualFailover}},
	{name: "moved", backend: pair, load: usual, faults: []fault{moveAddress}},
	{name: "cluster", backend: cluster, load: usual,
		faults: []fault{killMaster, moveSlot, moveSlot, manualFailover}},
	{name: "sentinel, ahead", backend: sentinel, load: usual,
		faults: []fault{killMaster, killAhead}},
	{name: "sentinel, replicas", backend: sentinel, load: durable(2),
		faults: []fault{killMaster, killAhead, stopMaster, manualFailover}},
	{name: "cluster, ahead", backend: cluster, load: usual, faults: []fault{killMaster, killAhead}},
	{name: "cluster, replicas", backend: cluster, load: durable(1),
		faults: []fault{killMaster, killAhead, moveSlot, manualFailover}},
	{name: "storm", backend: single, load: usual, faults: stormFaults},
	{name: "retained, crash", backend: single, load: retained, faults: []fault{killWorkers},
		killAtEnd: true},
	{name: "retained, stop", backend: single, load: retained, faults: []fault{stopWorkers}},
	{name: "retained, cut", backend: single, load: retained,
		faults: []fault{cutLinks, halfOpen, dropReplies, killPubSub}},
	{name: "retained, sentinel", backend: sentinel, load: retained,
		faults: []fault{killMaster, stopMaster, manualFailover}},
	{name: "retained, storm", backend: single, load: retained, faults: stormFaults},
	{name: "permits", backend: single, load: load{Hold: 400 * time.Millisecond, Permits: 3},
		faults: []fault{killWorkers, stopWorkers, cutLinks, dropReplies, killPubSub}},
	{name: "tls, idle", backend: tlsSingle, load: usual, faults: routineFaults, last: &quietIdle},
	{name: "tls, killed", backend: tlsSingle, load: usual, faults: routineFaults, last: &quietKill},
	{name: "tls, permits", backend: tlsSingle, load: load{Hold: 400 * time.Millisecond, Permits: 3},
		faults: routineFaults, last: &quietIdle},
	{name: "tls, cluster", backend: tlsCluster, load: usual,
		faults: routineFaults, last: &quietIdle},
	{name: "quorum, calm", backend: quorum3, load: writers},
	{name: "quorum, down", backend: quorum3, load: longWriters,
		faults: []fault{ofMinority("server down", downThenEmpty)}},
	{name: "quorum, restart", backend: quorum3, load: longWriters,
		faults: []fault{rollingRestart, restartTogether,
			ofMinority("server emptied", restartsEmpty, flushed)}},
	{name: "quorum, frozen", backend: quorum3, load: longWriters,
		faults: []fault{ofMinority("server stopped", frozen)}},
	{name: "quorum, slow", backend: quorum3, load: longWriters,
		faults: []fault{ofMinority("server slow", slowLinks)}},
	{name: "quorum, partitioned", backend: quorum3, load: longWriters,
		faults: []fault{scattered,
			ofMinority("server unreachable", linksCut, linksHalfOpen, repliesLost),
			ofMinority("connections killed", pubSubKilled, normalKilled), killPubSub}},
	{name: "quorum, majority", backend: quorum3, load: longWriters,
		faults: []fault{ofMajority("majority faulty", detectableFaults...)}},
	{name: "quorum, clock", backend: quorum3, load: longWriters,
		faults: []fault{ofMinority("server's clock moved", clockJump)}},
	{name: "quorum, crash", backend: quorum3, load: writers, faults: []fault{killWorkers},
		killAtEnd: true},
	{name: "quorum of 5, storm", backend: quorum5, load: writers,
		faults: []fault{ofMinority("two servers faulty", serverFaults...),
			ofMinority("two servers faulty", serverFaults...), scattered, killWorkers, stopWorkers,
			killPubSub}},
}

// routineFaults must cost no lease and fail no call. A backend with TLS has no others.
var routineFaults = []fault{stall, stall, killNormal, killNormal, killPubSub}

// stormFaults mixes the faults that a single-server backend supports.
var stormFaults = []fault{
	killWorkers, stopWorkers, latency, cutLinks, halfOpen, dropReplies, slowThenGone,
	killPubSub, killNormal, pauseServer, flushScripts, fillMemory, deleteLock, deleteAll,
	releaseReaders, noReplicas, readOnly, restartEmpty,
}
