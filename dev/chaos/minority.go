package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// This file injects quorum faults. Unless noted otherwise, each hits a minority of
// the servers, so it exempts late hand-offs but no overlap, bad token or lost lease.

// minorityHit is the effects of a fault that hits a minority of the servers.
const minorityHit = checker.HitsMinority | checker.LosesWaiters

// A serverFault is a fault of one server in a quorum.
type serverFault struct {
	name string
	// begin injects the fault. It returns a function that undoes it, or nil.
	begin func(r *scenarioRun, server int) (undo func())
	// losesData is set if the server loses its data, and so cannot vote for a TTL.
	losesData bool
}

var (
	downThenEmpty = serverFault{"down", (*scenarioRun).killServer, true}
	restartsEmpty = serverFault{"restart, empty", (*scenarioRun).restartServer, true}
	flushed       = serverFault{"FLUSHALL", (*scenarioRun).flushServer, true}
	frozen        = serverFault{"SIGSTOP of a server", (*scenarioRun).freezeServer, false}
	clockJump     = serverFault{"clock moved", (*scenarioRun).jumpClock, false}

	slowLinks     = serverFault{"latency", (*scenarioRun).delayLinksTo, false}
	linksCut      = serverFault{"cut", (*scenarioRun).cutLinksTo, false}
	linksHalfOpen = serverFault{"half-open", (*scenarioRun).blackholeLinksTo, false}
	repliesLost   = serverFault{"replies dropped", (*scenarioRun).dropRepliesFrom, false}

	pubSubKilled = serverFault{"CLIENT KILL pubsub", (*scenarioRun).killPubSubOn, false}
	normalKilled = serverFault{"CLIENT KILL normal", (*scenarioRun).killNormalOn, false}
	refusing     = serverFault{"NOREPLICAS", (*scenarioRun).rejectWritesOn, false}
	full         = serverFault{"maxmemory", (*scenarioRun).fillMemoryOn, false}
)

// detectableFaults are those in which a server keeps its data, or reveals the
// loss by restarting.
var detectableFaults = []serverFault{
	downThenEmpty, restartsEmpty, restartsEmpty, frozen, slowLinks, linksCut, linksHalfOpen,
	repliesLost, pubSubKilled, normalKilled, refusing, full,
}

var serverFaults = append(slices.Clip(detectableFaults), flushed, clockJump)

// ofMinority returns a fault that hits one server in three, or two in five, at
// the same time. Each gets a random one of choices.
func ofMinority(name string, choices ...serverFault) fault {
	return fault{name, func(r *scenarioRun) {
		r.hitServers(choices, len(r.backend.servers)/2, minorityHit, quarantine)
	}}
}

// ofMajority is like ofMinority, but hits a majority or all of the servers.
// Progress stops and leases may be lost, but there are never two holders and
// tokens still increase. choices must not lose data without a restart, because a
// majority that does so is mistaken for new servers.
func ofMajority(name string, choices ...serverFault) fault {
	return fault{name, func(r *scenarioRun) {
		least := len(r.backend.servers)/2 + 1
		count := least + r.rng.IntN(len(r.backend.servers)-least+1)
		r.hitServers(choices, count, checker.DelaysMessages|checker.LosesVotes, firstQuarantine)
	}}
}

// hitServers injects a random one of choices into each of count servers. The
// fault lasts until all of them vote again, which includes quarantine if any lost
// its data. Its name lists what happened to which server.
func (r *scenarioRun) hitServers(
	choices []serverFault, count int, effects checker.Effects, quarantine time.Duration,
) {
	victims := r.rng.Perm(len(r.backend.servers))[:count]
	chosen, names, losesData := make([]serverFault, count), []string(nil), false
	for i, server := range victims {
		t := choices[r.rng.IntN(len(choices))]
		chosen[i], names = t, append(names, fmt.Sprintf("%s, server %d", t.name, server))
		losesData = losesData || t.losesData
	}
	r.fault = strings.Join(names, "; ")
	r.during(effects, nil, checker.AllKeys, func() {
		var undos []func()
		for i, server := range victims {
			if undo := chosen[i].begin(r, server); undo != nil {
				undos = append(undos, undo)
			}
			r.wait(r.randomTime(0, 200*time.Millisecond))
		}
		if len(undos) > 0 {
			r.wait(r.randomTime(200*time.Millisecond, 4*time.Second))
		}
		r.rng.Shuffle(len(undos), func(i, j int) { undos[i], undos[j] = undos[j], undos[i] })
		for _, undo := range undos {
			undo()
			r.wait(r.randomTime(0, 100*time.Millisecond))
		}
		if losesData {
			r.wait(quarantine)
		}
	})
}

// quarantine is how long a server that lost its data cannot vote: a TTL from when
// a process detects the loss, which under constant load is almost at once.
const quarantine = ttl + 300*time.Millisecond

// firstQuarantine is how long new servers cannot vote. It counts from their
// start, in whole seconds.
const firstQuarantine = quarantine + time.Second

func (r *scenarioRun) killServer(server int) func() {
	s := r.backend.servers[server]
	s.Kill()
	return s.Restart
}

func (r *scenarioRun) restartServer(server int) func() {
	r.killServer(server)()
	return nil
}

func (r *scenarioRun) flushServer(server int) func() {
	r.backend.servers[server].Do("FLUSHALL")
	return nil
}

func (r *scenarioRun) freezeServer(server int) func() {
	s := r.backend.servers[server]
	s.Pause()
	return s.Resume
}

// jumpClock offsets a server's clock like moveClock, until it is undone.
func (r *scenarioRun) jumpClock(server int) func() {
	s := r.backend.servers[server]
	s.SetClock(r.randomOffset())
	return func() { s.SetClock(0) }
}

// linksTo returns the links from some random workers to server.
func (r *scenarioRun) linksTo(server int) links {
	return links{r.randomSlots(1, workerCount), []int{server}}
}

func (r *scenarioRun) delayLinksTo(server int) func() {
	l, by := r.linksTo(server), r.randomTime(5*time.Millisecond, 500*time.Millisecond)
	r.network.slow(l, requests, by, by/2)
	r.network.slow(l, replies, by, by/2)
	return func() { r.network.restore(l) }
}

func (r *scenarioRun) cutLinksTo(server int) func() {
	l := r.linksTo(server)
	r.network.cut(l)
	return func() { r.network.reconnect(l) }
}

func (r *scenarioRun) blackholeLinksTo(server int) func() {
	l := r.linksTo(server)
	r.network.blackhole(l, requests)
	r.network.blackhole(l, replies)
	return func() { r.network.restore(l) }
}

func (r *scenarioRun) dropRepliesFrom(server int) func() {
	l := r.linksTo(server)
	r.network.blackhole(l, replies)
	return func() { r.network.restore(l) }
}

func (r *scenarioRun) killPubSubOn(server int) func() {
	r.backend.servers[server].Do("CLIENT", "KILL", "TYPE", "pubsub")
	return nil
}

func (r *scenarioRun) killNormalOn(server int) func() {
	r.backend.servers[server].Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
	return nil
}

func (r *scenarioRun) rejectWritesOn(server int) func() {
	s := r.backend.servers[server]
	s.Do("CONFIG", "SET", "min-replicas-to-write", 1)
	return func() { s.Do("CONFIG", "SET", "min-replicas-to-write", 0) }
}

func (r *scenarioRun) fillMemoryOn(server int) func() {
	s := r.backend.servers[server]
	s.Do("CONFIG", "SET", "maxmemory", 1)
	return func() { s.Do("CONFIG", "SET", "maxmemory", 0) }
}

// Faults that are not confined to one minority.
var (
	scattered       = fault{"cut, differently per worker", (*scenarioRun).scatter}
	rollingRestart  = fault{"rolling restart", (*scenarioRun).rollingRestart}
	restartTogether = fault{"all restart", (*scenarioRun).restartTogether}
)

// scatter cuts each worker off from its own random minority of the servers.
// Requests and replies may be lost, but every worker still reaches a majority.
func (r *scenarioRun) scatter() {
	r.during(minorityHit|checker.HitsMinorities, nil, checker.AllKeys, func() {
		var undos []func()
		for slot := range workerCount {
			count := len(r.backend.servers)
			l := links{[]int{slot}, r.rng.Perm(count)[:count/2]}
			switch r.rng.IntN(3) {
			case 0:
				r.network.cut(l)
				undos = append(undos, func() { r.network.reconnect(l) })
				continue
			case 1:
				r.network.blackhole(l, requests)
			}
			r.network.blackhole(l, replies)
			undos = append(undos, func() { r.network.restore(l) })
		}
		r.wait(r.randomTime(300*time.Millisecond, 3*time.Second))
		for _, undo := range undos {
			undo()
		}
	})
}

// rollingRestart restarts the servers without their data, one at a time. Each
// restarts soon after the previous one may vote again, by which time that one has
// been repaired with the leases granted in its absence.
func (r *scenarioRun) rollingRestart() {
	order := r.rng.Perm(len(r.backend.servers))
	for _, server := range slices.Concat(order, order[:1]) {
		r.fault = fmt.Sprintf("%s, server %d", restartsEmpty.name, server)
		r.during(minorityHit, nil, checker.AllKeys, func() {
			undo := r.killServer(server)
			r.wait(r.randomTime(0, 50*time.Millisecond))
			undo()
			r.wait(quarantine + ttl/2)
		})
	}
}

// restartTogether restarts all servers without their data within a third of a TTL, so
// that no renewal can repair one from another. Progress stops until they may vote again
// and the leases are lost, but there are never two holders and tokens still increase.
func (r *scenarioRun) restartTogether() {
	effects := checker.DelaysMessages | checker.LosesVotes
	r.during(effects, nil, checker.AllKeys, func() {
		for _, server := range r.rng.Perm(len(r.backend.servers)) {
			r.restartServer(server)
			r.wait(r.randomTime(0, ttl/10))
		}
		r.wait(firstQuarantine)
	})
}
