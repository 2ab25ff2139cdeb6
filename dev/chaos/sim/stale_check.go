package sim

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// maxReleaseDelay is how long a lease may outlast its unlock. It is too short for a read
// to time out, or for a lease that was renewed on time to expire.
const maxReleaseDelay = 3 * time.Second

// bothPools counts go-redis's main pool and its pool for pipelines.
const bothPools = 2

// A shortage is a moment at which requests occupied a whole pool of a process.
type shortage struct {
	at    checker.Instant
	pools int // how many were full
}

// watchLeases keeps updating w.lastSeen and w.shortages until the load and its leases have ended.
func (w *world) watchLeases() {
	var held []string
	for key := range w.keys {
		for id, servers := range w.leaseServers(key) {
			if len(servers) > w.plan.minority() {
				held = append(held, id)
			}
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range held {
		w.lastSeen[id] = w.now()
	}
	for _, p := range w.processes {
		if n := p.fullPools(); n > 0 {
			w.shortages[p.number] = append(w.shortages[p.number], shortage{at: w.now(), pools: n})
		}
	}
	if !w.closing || held != nil {
		w.scheduler.after(maxReleaseDelay/10, w.watchLeases)
	}
}

// fullPools returns how many of its two pools p has fully in use, for most servers.
func (p *process) fullPools() int {
	var counts []int
	for _, c := range p.clients {
		single, o := c.PoolStats(), c.Options()
		batch := single.PipelineStats
		n := 0
		if int(single.TotalConns-single.IdleConns) >= o.PoolSize {
			n++
		}
		if batch != nil && int(batch.TotalConns-batch.IdleConns) >= o.PipelinePoolSize {
			n++
		}
		counts = append(counts, n)
	}
	slices.Sort(counts)
	return counts[len(counts)/2] // the median, which a majority reaches
}

// couldNotRenew reports whether o's lease had expired by the given time, after hanging requests
// filled both pools at some point in its last third. The attempts to renew in that time need a new
// connection, and may have found no room for one: see Connections in docs/operations.md.
func (w *world) couldNotRenew(o *checker.Op, at checker.Instant) bool {
	if o.Taken || at < o.Checked.Deadline {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.shortages[o.Process], func(s shortage) bool {
		left := o.Checked.Deadline.Since(s.at)
		return s.pools == bothPools && left > 0 && left <= w.plan.TTL/3
	})
}

// releaseDue returns when the release of o's ID was due, given that no later op has that ID.
// It is due at o's unlock, unless that handed the lock off to a LockAll or DoAll that was waiting
// for other keys. If such a call gives the lock back, it records no ID, and either releases it or
// hands it off again. A release that is never sent gets no such allowance.
func releaseDue(h *checker.History, o *checker.Op) checker.Instant {
	first := slices.IndexFunc(h.Requests, func(q *checker.Request) bool {
		return q.ID == o.ID && q.Script == checker.Release && q.Sent >= o.UnlockCalled
	})
	due := o.UnlockCalled
	if first < 0 {
		return due
	}
	for _, b := range h.Ops { // in call order
		if b.Multi && b.Process == o.Process && b.Key == o.Key && b.Called <= due {
			due = max(due, b.Granted, b.Refused)
		}
	}
	return min(due, h.Requests[first].Sent)
}

// couldRelease returns from when on o's release had a connection. Requests that hang can
// occupy the whole pool until their read timeout: see Connections in docs/operations.md.
func (w *world) couldRelease(h *checker.History, o *checker.Op) checker.Instant {
	due := releaseDue(h, o)
	from := due
	for _, s := range w.shortages[o.Process] {
		if s.at.Since(from) <= maxReleaseDelay && s.at.Since(due) <= staleTimeout {
			from = max(from, s.at)
		}
	}
	return from
}

// checkUnlockError reports an unlock that failed although its context was live.
func (a *attempt) checkUnlockError(err error) {
	if !a.process.plan.Stale || err == nil || errors.Is(err, context.Canceled) {
		return
	}
	if !errors.Is(err, warlock.ErrLeaseLost) || !a.process.couldNotRenew(a.Op, a.Unlocked) {
		a.RecordProblem("the unlock failed although new connections work: %v", err)
	}
}

// checkStale finds leases that were lost, or that Redis still had long after their last
// unlock. No fault is an exemption, but full pools are: see couldNotRenew and couldRelease.
func (w *world) checkStale(h *checker.History) []checker.Violation {
	if !w.plan.Stale {
		return nil
	}
	lost := &checker.Findings{Checker: "stale lease"}
	late := &checker.Findings{Checker: "stale release"}
	last := make(map[string]checker.Instant) // by ID, which readers and hand-offs share
	for _, o := range h.Ops {
		last[o.ID] = max(last[o.ID], o.UnlockCalled)
	}
	for _, o := range h.Ops {
		switch {
		case o.Lost != 0 && w.couldNotRenew(o, o.Lost):
		case o.Lost != 0 || o.Taken:
			lost.Add(o.Key, "%s was lost although new connections work", o)
		case o.UnlockCalled != 0 && o.UnlockCalled == last[o.ID]:
			if d := w.lastSeen[o.ID].Since(w.couldRelease(h, o)); d > maxReleaseDelay {
				late.Add(o.Key, "%s was still in Redis %v after it could be released", o, d)
			}
		}
	}
	return append(lost.Violations, late.Violations...)
}
