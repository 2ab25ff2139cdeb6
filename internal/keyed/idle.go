package keyed

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"
)

// maxIdle limits a Table's idle grants, which take about 1.2 KB each in this
// process. Beyond it, one that has been idle for a long time is released.
const maxIdle = 4096

// limitIdle releases one idle grant if there are too many.
func (t *Table) limitIdle() {
	if t.template.IdleCount() <= maxIdle {
		return
	}
	if oldest := t.oldestIdle(); oldest != nil {
		oldest.YieldAsync()
	}
}

// oldestIdle approximates LRU: it samples a few idle grants and returns the
// entry of the oldest, or nil.
func (t *Table) oldestIdle() (oldest *entry) {
	const sample = 8
	var oldestSince time.Time
	t.mu.Lock()
	defer t.mu.Unlock()
	n := 0
	for _, e := range t.entries { // map order is random
		if since, _ := e.IdleSince(); !since.IsZero() {
			if n++; oldest == nil || since.Before(oldestSince) {
				oldest, oldestSince = e, since
			}
		}
		if n == sample {
			break
		}
	}
	return oldest
}

// Yield releases all idle grants. It waits for those releases and any already
// in flight, and returns their errors.
func (t *Table) Yield(ctx context.Context) error {
	t.check()
	idle := t.idleEntries()
	ids := slices.Sorted(maps.Keys(idle))
	return errors.Join(each(ctx, ids, func(ctx context.Context, id string) error {
		defer t.evict(id, idle[id])
		return idle[id].YieldNoPanic(ctx)
	})...)
}

// idleEntries returns the entries whose leases are idle or being released, by ID.
func (t *Table) idleEntries() map[string]*entry {
	idle := make(map[string]*entry)
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, e := range t.entries {
		if _, yields := e.IdleSince(); yields {
			idle[id] = e
		} else {
			t.evictLocked(id, e) // its release may have just finished
		}
	}
	return idle
}
