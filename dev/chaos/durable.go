package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// This file counts the leases lost in failovers. A lease counts if its holder
// held and trusted it from the master's kill until the replicas were inspected.
// It is lost if the new master did not have it then.

// A failover records what the new master had after the old one was killed.
type failover struct {
	killed, inspected checker.Instant
	keys              map[int]bool    // keys served by the old master
	ids               map[string]bool // lease IDs that the new master had
}

// failoverEffects returns the effects of a failover. With WithReplicas, all
// replicas have a lock before it is granted, so a failover may only cause delays.
func (r *scenarioRun) failoverEffects() checker.Effects {
	if r.load.Replicas > 0 {
		return checker.DelaysMessages
	}
	return mayLose
}

// killMaster kills a master and restarts it once a replica has been promoted.
func (r *scenarioRun) killMaster() {
	r.replaceMaster(func(old *redistest.Server, _ []*redistest.Server) checker.Instant {
		defer old.Kill()
		return now()
	})
}

// killMasterAhead is like killMaster, but first disconnects the replicas and
// pauses them so that they cannot catch up.
func (r *scenarioRun) killMasterAhead() {
	r.replaceMaster(func(old *redistest.Server, replicas []*redistest.Server) (at checker.Instant) {
		for _, s := range replicas {
			s.Pause()
			defer s.Resume()
		}
		old.Do("CLIENT", "KILL", "TYPE", "replica")
		r.wait(r.randomTime(100*time.Millisecond, 300*time.Millisecond))
		at = now()
		old.Kill()
		return at
	})
}

// replaceMaster kills a master by calling kill, which returns the time of the
// kill, and waits for the failover.
func (r *scenarioRun) replaceMaster(
	kill func(old *redistest.Server, replicas []*redistest.Server) checker.Instant,
) {
	r.during(r.failoverEffects(), nil, checker.AllKeys, func() {
		key := r.keys[r.rng.IntN(len(r.keys))]
		old := r.backend.master(r.testbed, key)
		replicas, s := r.replicasOf(old), failover{keys: r.keysAt(old)}
		s.killed = kill(old, replicas)
		ids := make(map[*redistest.Server]map[string]bool)
		for _, replica := range replicas {
			redistest.Eventually(r.testbed, func() bool {
				return replica.Info("master_link_status") != "up"
			}, "the replica has read all that its master had sent")
			ids[replica] = r.idsAt(replica)
		}
		s.inspected = now()
		if s.ids = ids[r.waitForNewMaster(old, key)]; s.ids != nil {
			r.failovers = append(r.failovers, s)
		}
		old.Restart()
		r.waitHealthy()
	})
}

// replicasOf waits until master has at least one replica, and returns them all.
func (r *scenarioRun) replicasOf(master *redistest.Server) (replicas []*redistest.Server) {
	port := hostPort(master)[1]
	redistest.Eventually(r.testbed, func() bool {
		replicas = nil
		for _, s := range r.backend.servers {
			info, err := s.Admin.Info(context.Background(), "replication").Result()
			if err == nil && strings.Contains(info, "master_port:"+port) {
				replicas = append(replicas, s)
			}
		}
		return len(replicas) > 0
	}, "there is a replica of %s", master.Addr)
	return replicas
}

// keysAt reports, by key index, which keys master serves.
func (r *scenarioRun) keysAt(master *redistest.Server) map[int]bool {
	keys := make(map[int]bool)
	for i, key := range r.keys { // other masters reply MOVED
		keys[i] = master.Admin.Exists(context.Background(), key).Err() == nil
	}
	return keys
}

// idsAt returns the IDs of the leases that a replica has.
func (r *scenarioRun) idsAt(replica *redistest.Server) map[string]bool {
	ids, ctx := make(map[string]bool), context.Background()
	for _, key := range r.keys {
		pipe := replica.Admin.Pipeline() // on one connection
		pipe.ReadOnly(ctx)               // lets a cluster replica serve reads
		writer, readers := pipe.Get(ctx, key), pipe.ZRange(ctx, "warlock:{"+key+"}:readers", 0, -1)
		_, _ = pipe.Exec(ctx) // READONLY fails without a cluster; other shards' keys fail too
		for _, id := range append(readers.Val(), writer.Val()) {
			ids[id] = true
		}
	}
	return ids
}

// failoverLosses formats how many of the held leases were lost in failovers.
func (v *verdict) failoverLosses() string {
	if v.HeldAtFailover == 0 {
		return "-"
	}
	return fmt.Sprintf("%d of %d", v.LostInFailover, v.HeldAtFailover)
}

// checkFailovers counts the leases held during failovers and those that were
// lost. With WithReplicas, any loss is a violation.
func (v *verdict) checkFailovers(successions []failover, replicas int) {
	f := &checker.Findings{Checker: "durable"}
	for _, s := range successions {
		for _, o := range v.history.Ops {
			held := o.Granted != 0 && o.Granted < s.killed && o.Checked.Deadline > s.inspected &&
				(o.UnlockCalled == 0 || o.UnlockCalled > s.inspected) &&
				(o.Lost == 0 || o.Lost > s.inspected)
			if !held || !s.keys[o.Key] {
				continue
			}
			v.HeldAtFailover++
			if s.ids[o.ID] {
				continue
			}
			v.LostInFailover++
			if replicas > 0 {
				f.Add(o.Key, "%s was lost in a failover although %d replicas had it", o, replicas)
			}
		}
	}
	v.Violations = append(v.Violations, f.Violations...)
}
