package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A fault is one kind of fault. Its function injects the fault, waits, undoes it
// and records its effects.
type fault struct {
	name   string
	inject func(*scenarioRun)
}

var (
	killWorkers = fault{"kill -9", (*scenarioRun).killWorkers}
	stopWorkers = fault{"SIGSTOP", (*scenarioRun).stopWorkers}

	latency      = fault{"latency", (*scenarioRun).latency}
	cutLinks     = fault{"cut", (*scenarioRun).cutLinks}
	halfOpen     = fault{"half-open", (*scenarioRun).halfOpen}
	dropReplies  = fault{"replies dropped", (*scenarioRun).dropReplies}
	slowThenGone = fault{"slow, then half-open", (*scenarioRun).slowThenGone}

	killPubSub   = fault{"CLIENT KILL pubsub", (*scenarioRun).killPubSub}
	killNormal   = fault{"CLIENT KILL normal", (*scenarioRun).killNormal}
	pauseServer  = fault{"CLIENT PAUSE", (*scenarioRun).pauseServer}
	flushScripts = fault{"SCRIPT FLUSH", (*scenarioRun).flushScripts}
	fillMemory   = fault{"maxmemory", (*scenarioRun).fillMemory}
	deleteLock   = fault{"DEL", (*scenarioRun).deleteLock}
	deleteAll    = fault{"FLUSHALL", (*scenarioRun).deleteAll}
	moveClock    = fault{"clock moved", (*scenarioRun).moveClock}

	releaseReaders = fault{"readers released", (*scenarioRun).releaseReaders}
	noReplicas     = fault{"NOREPLICAS", (*scenarioRun).noReplicas}
	readOnly       = fault{"READONLY", (*scenarioRun).readOnly}

	stall     = fault{"stall in a burst", (*scenarioRun).stall}
	quietIdle = fault{"quiet, idle timeout", (*scenarioRun).quietIdle}
	quietKill = fault{"quiet, CLIENT KILL", (*scenarioRun).quietKill}

	restartKept  = fault{"restart, kept", (*scenarioRun).restartKept}
	restartEmpty = fault{"restart, empty", (*scenarioRun).restartEmpty}

	killMaster     = fault{"master killed", (*scenarioRun).killMaster}
	killAhead      = fault{"master killed, ahead of its replicas", (*scenarioRun).killMasterAhead}
	stopMaster     = fault{"master stopped", (*scenarioRun).stopMaster}
	manualFailover = fault{"manual failover", (*scenarioRun).failOver}
	moveSlot       = fault{"slot migrated", (*scenarioRun).moveSlot}
	moveAddress    = fault{"address moved", (*scenarioRun).moveAddress}
)

// Effects of faults that destroy data.
const (
	mayLose  = checker.DelaysMessages | checker.MayLoseData
	losesAll = mayLose | checker.LosesData
)

// during runs f and records a fault with the given effects for its duration.
func (r *scenarioRun) during(effects checker.Effects, slots []int, key int, f func()) {
	fault := &checker.Fault{Name: r.fault, Start: now(), Slots: slots, Key: key, Effects: effects}
	f()
	fault.End = now()
	r.recorder.Fault(fault)
}

func (r *scenarioRun) killWorkers() {
	slots := r.randomSlots(1, 3)
	r.during(checker.StopsProcess|checker.KillsProcess, slots, checker.AllKeys, func() {
		for _, slot := range slots {
			r.workers.kill(slot)
		}
		r.wait(r.randomTime(0, 500*time.Millisecond))
		for _, slot := range slots {
			r.workers.start(slot)
		}
	})
}

func (r *scenarioRun) stopWorkers() {
	slots := r.randomSlots(1, 5)
	r.during(checker.StopsProcess, slots, checker.AllKeys, func() {
		for _, slot := range slots {
			r.workers.signal(slot, syscall.SIGSTOP)
		}
		r.wait(r.randomTime(200*time.Millisecond, 4*time.Second))
		for _, slot := range slots {
			r.workers.signal(slot, syscall.SIGCONT)
		}
	})
}

func (r *scenarioRun) latency() {
	slots := r.randomSlots(1, workerCount)
	r.during(checker.DelaysMessages, slots, checker.AllKeys, func() {
		by := r.randomTime(5*time.Millisecond, 300*time.Millisecond)
		r.network.slow(ofSlots(slots), requests, by, by/2)
		r.network.slow(ofSlots(slots), replies, by, by/2)
		r.wait(r.randomTime(500*time.Millisecond, 2*time.Second))
		r.network.restore(ofSlots(slots))
	})
}

func (r *scenarioRun) cutLinks() {
	slots := r.randomSlots(1, workerCount)
	r.during(checker.DelaysMessages, slots, checker.AllKeys, func() {
		r.network.cut(ofSlots(slots))
		r.wait(r.randomTime(0, time.Second))
		r.network.reconnect(ofSlots(slots))
	})
}

func (r *scenarioRun) halfOpen() {
	slots := r.randomSlots(1, 4)
	r.during(checker.DelaysMessages, slots, checker.AllKeys, func() {
		r.network.blackhole(ofSlots(slots), requests)
		r.network.blackhole(ofSlots(slots), replies)
		r.wait(r.randomTime(300*time.Millisecond, 2*time.Second))
		r.network.restore(ofSlots(slots))
	})
}

func (r *scenarioRun) dropReplies() {
	slots := r.randomSlots(1, 4)
	r.during(checker.DelaysMessages, slots, checker.AllKeys, func() {
		r.network.blackhole(ofSlots(slots), replies)
		r.wait(r.randomTime(100*time.Millisecond, 1500*time.Millisecond))
		r.network.restore(ofSlots(slots))
	})
}

// slowThenGone delays replies and then drops requests, so renewals first get late
// replies and then none.
func (r *scenarioRun) slowThenGone() {
	slots := r.randomSlots(1, 3)
	r.during(checker.DelaysMessages, slots, checker.AllKeys, func() {
		by := r.randomTime(50*time.Millisecond, 400*time.Millisecond)
		r.network.slow(ofSlots(slots), replies, by, 0)
		r.wait(r.randomTime(500*time.Millisecond, 1500*time.Millisecond))
		r.network.blackhole(ofSlots(slots), requests)
		r.wait(r.randomTime(time.Second, 2*time.Second))
		r.network.restore(ofSlots(slots))
	})
}

// sendToAll sends a command to every server.
func (r *scenarioRun) sendToAll(words ...any) {
	for _, server := range r.backend.servers {
		err := server.Admin.Do(context.Background(), words...).Err()
		if err != nil && err != redis.Nil {
			r.Fatalf("%v: %v", words, err)
		}
	}
}

func (r *scenarioRun) killPubSub() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		for range r.rng.IntN(4) + 1 {
			r.sendToAll("CLIENT", "KILL", "TYPE", "pubsub")
			r.wait(r.randomTime(0, 200*time.Millisecond))
		}
	})
}

func (r *scenarioRun) killNormal() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		for range r.rng.IntN(4) + 1 {
			r.sendToAll("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
			r.wait(r.randomTime(0, 100*time.Millisecond))
		}
	})
}

func (r *scenarioRun) pauseServer() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		d := r.randomTime(100*time.Millisecond, 1500*time.Millisecond)
		r.sendToAll("CLIENT", "PAUSE", d.Milliseconds(), "ALL")
		r.wait(d)
	})
}

func (r *scenarioRun) flushScripts() {
	r.during(0, nil, checker.AllKeys, func() { r.sendToAll("SCRIPT", "FLUSH") })
}

func (r *scenarioRun) fillMemory() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		r.sendToAll("CONFIG", "SET", "maxmemory", 1)
		r.wait(r.randomTime(200*time.Millisecond, 2*time.Second))
		r.sendToAll("CONFIG", "SET", "maxmemory", 0)
	})
}

// deleteLock deletes a lock's key and, one time in three, its auxiliary keys.
func (r *scenarioRun) deleteLock() {
	key := r.rng.IntN(len(r.keys))
	words := []any{"DEL", r.keys[key]}
	r.during(losesAll, nil, key, func() {
		if r.rng.IntN(3) == 0 {
			for _, name := range r.backend.servers[0].Keys() {
				if strings.Contains(name, "{"+r.keys[key]+"}") {
					words = append(words, name)
				}
			}
		}
		r.sendToAll(words...)
	})
}

func (r *scenarioRun) deleteAll() {
	r.during(losesAll, nil, checker.AllKeys, func() { r.sendToAll("FLUSHALL") })
}

// releaseReaders releases all readers by ID, as an administrator might. Waiters learn
// of their grants at once, and the readers of their loss at the next renewal.
func (r *scenarioRun) releaseReaders() {
	ctx, admin := context.Background(), r.backend.servers[0].Admin
	for key, name := range r.keys {
		r.during(mayLose, nil, key, func() {
			ids, err := admin.ZRange(ctx, "warlock:{"+name+"}:readers", 0, -1).Result()
			r.must(err)
			for _, id := range ids {
				err := warlock.Release(ctx, admin, name, id)
				if !errors.Is(err, warlock.ErrNotHeld) {
					r.must(err)
				}
			}
		})
	}
}

// noReplicas makes the server reject writes, like a master that lost its replicas.
func (r *scenarioRun) noReplicas() {
	r.rejectWrites([]any{"CONFIG", "SET", "min-replicas-to-write", 1},
		[]any{"CONFIG", "SET", "min-replicas-to-write", 0})
}

// readOnly makes the server reject writes, like a replica.
func (r *scenarioRun) readOnly() {
	noMaster := []any{"REPLICAOF", "127.0.0.1", 1} // no server listens there
	r.rejectWrites(noMaster, []any{"REPLICAOF", "NO", "ONE"})
}

// rejectWrites makes the servers reject writes between the commands begin and end.
func (r *scenarioRun) rejectWrites(begin, end []any) {
	r.during(checker.RefusesWrites, nil, checker.AllKeys, func() {
		r.sendToAll(begin...)
		r.wait(r.randomTime(100*time.Millisecond, 400*time.Millisecond))
		r.sendToAll(end...)
	})
}

// moveClock sets the clock to a random offset.
func (r *scenarioRun) moveClock() { r.setClock(r.randomOffset()) }

// randomOffset returns a clock offset of up to 60 s either way, so two offsets
// differ by at most the 2 minutes that a fence outlives its lease.
func (r *scenarioRun) randomOffset() time.Duration {
	const most = 60
	return time.Duration(r.rng.IntN(2*most+1)-most) * time.Second
}

func (r *scenarioRun) setClock(offset time.Duration) {
	r.during(mayLose, nil, checker.AllKeys, func() {
		r.backend.servers[0].SetClock(offset)
		r.wait(10 * time.Millisecond) // until the server has read its clock
	})
}

func (r *scenarioRun) restartKept() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, r.restart)
}

func (r *scenarioRun) restartEmpty() {
	r.during(losesAll, nil, checker.AllKeys, r.restart)
}

func (r *scenarioRun) restart() {
	server := r.backend.servers[0]
	server.Kill()
	r.wait(r.randomTime(0, 500*time.Millisecond))
	server.Restart()
}

// stopMaster pauses a master until a replica has been promoted. For a moment
// there are two masters.
func (r *scenarioRun) stopMaster() {
	r.during(r.failoverEffects(), nil, checker.AllKeys, func() {
		key := r.keys[r.rng.IntN(len(r.keys))]
		old := r.backend.master(r.testbed, key)
		old.Pause()
		r.waitForNewMaster(old, key)
		r.withTwoMasters(old, old.Resume)
		r.waitHealthy()
	})
}

// withTwoMasters runs f, after which old runs beside a new master. With Sentinel, both grant
// locks until the clients have switched, so that period is recorded as a fault of its own.
// It exempts nothing with WithReplicas, as the scenarios then require every replica.
func (r *scenarioRun) withTwoMasters(old *redistest.Server, f func()) {
	if r.backend.kind != sentinel || r.load.Replicas > 0 {
		f()
		return
	}
	r.during(mayLose|checker.SplitsServers, nil, checker.AllKeys, func() {
		f()
		over := func() bool { // an aborted failover ends with old as the only master
			return r.backend.sentinelsSwitchedFrom(old) || r.backend.replicated()
		}
		redistest.Eventually(r.testbed, over, "the Sentinels have announced the new master")
		r.wait(time.Second) // an allowance for the clients to switch
	})
}

// waitForNewMaster waits until a server other than old is key's master, and returns it.
func (r *scenarioRun) waitForNewMaster(old *redistest.Server, key string) *redistest.Server {
	rest := &backend{kind: r.backend.kind}
	for _, server := range r.backend.servers {
		if server != old {
			rest.servers = append(rest.servers, server)
		}
	}
	return rest.master(r.testbed, key)
}

// waitHealthy waits until all servers and Sentinels know their roles.
func (r *scenarioRun) waitHealthy() {
	if r.backend.kind == cluster {
		redistest.Eventually(r.testbed, r.backend.clusterHealthy, "the cluster is healthy again")
		return
	}
	healthy := func() bool { return r.backend.replicated() && r.backend.sentinelsReady() }
	// Sentinels may need longer than Eventually allows to demote the old master.
	for longest := time.Now().Add(40 * time.Second); !healthy() && time.Now().Before(longest); {
		r.wait(50 * time.Millisecond)
	}
	redistest.Eventually(r.testbed, healthy, "the old master is a replica")
}

// manualFailover requests a failover, as for maintenance. The old master keeps running.
func (r *scenarioRun) failOver() {
	r.during(r.failoverEffects(), nil, checker.AllKeys, func() {
		key := r.keys[r.rng.IntN(len(r.keys))]
		old := r.backend.master(r.testbed, key)
		if r.backend.kind == sentinel {
			r.withTwoMasters(old, func() {
				r.backend.sentinels[0].Do("SENTINEL", "FAILOVER", masterName)
				r.waitForNewMaster(old, key)
			})
		} else {
			r.replicasOf(old)[0].Do("CLUSTER", "FAILOVER")
			r.waitForNewMaster(old, key)
		}
		r.waitHealthy()
	})
}

// moveSlot moves the slot of a lock to another master, with its keys.
func (r *scenarioRun) moveSlot() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		key := r.keys[r.rng.IntN(len(r.keys))]
		from := r.backend.master(r.testbed, key)
		others := slices.DeleteFunc(r.backend.masters(), func(server *redistest.Server) bool {
			return server == from
		})
		if len(others) == 0 {
			r.Fatalf("no master other than %s", from.Addr)
		}
		to := others[r.rng.IntN(len(others))]
		redistest.MoveSlot(r.testbed, from, to, key, func() {
			r.wait(r.randomTime(0, 500*time.Millisecond))
		})
		r.waitHealthy()
	})
}

// moveAddress swaps a pair's master and replica, as for maintenance, and moves
// the address to the new master. Subscriptions stay on the old master, where they
// receive what the new master publishes. All other connections are closed. No
// acknowledged write is lost, so the fault exempts only delays.
func (r *scenarioRun) moveAddress() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		old := r.backend.masters()[0]
		next := r.backend.servers[0]
		if next == old {
			next = r.backend.servers[1]
		}
		copies := next.Info("sync_full")
		r.promote(old, next)
		redistest.Eventually(r.testbed, r.backend.replicated, "the old master is a replica")
		if next.Info("sync_full") != copies { // the old master needed a full resync
			r.Fatalf("the old master had a write that the new one does not have")
		}
	})
}

// promote makes next the master and old its replica, and moves the address to
// next. Writes on old are paused until it is a read-only replica.
func (r *scenarioRun) promote(old, next *redistest.Server) {
	const most = 20 * time.Second
	began := now()
	old.Do("CLIENT", "PAUSE", most.Milliseconds(), "WRITE")
	redistest.Eventually(r.testbed, func() bool {
		return offset(old) == offset(next)
	}, "the replica has every write")
	r.wait(r.randomTime(0, 200*time.Millisecond)) // an operator takes a moment
	next.Do("REPLICAOF", "NO", "ONE")
	to := hostPort(next)
	old.Do("REPLICAOF", to[0], to[1])
	if took := now().Since(began); took > most {
		r.Fatalf("the failover took %v, but writes were paused for %v", took, most)
	}
	r.backend.address.move(next)
	old.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
	old.Do("CLIENT", "UNPAUSE")
}

// offset returns a server's replication offset.
func offset(server *redistest.Server) any {
	role := server.Do("ROLE").([]any)
	if role[0] == "master" {
		return role[1]
	}
	return role[4]
}
