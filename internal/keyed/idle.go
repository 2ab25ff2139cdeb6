package keyed

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"
)

// maxIdle is how many leases of a Table may be idle. Each takes about 1.2 KB in
// this process. If there are more, a lease goes back that has been idle for
// long.
const maxIdle = 4096

// limitIdle lets a lease go back if too many are idle.
func (t *Table) limitIdle() {
	if t.model.IdleCount() <= maxIdle {
		return
	}
	if oldest := t.longIdle(); oldest != nil {
		oldest.YieldAsync()
	}
}

// longIdle samples a few idle leases and returns the entry of the oldest, or nil.
// That approximates the least recently used.
func (t *Table) longIdle() (oldest *entry) {
	const sample = 8
	var oldestSince time.Time
	t.mu.Lock()
	defer t.mu.Unlock()
	n := 0
	for _, e := range t.entries { // the order is random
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

// Yield gives all leases back that are idle. It returns their errors when all
// are released, and when releases have ended that were under way before.
func (t *Table) Yield(ctx context.Context) error {
	t.check()
	idle := t.idleEntries()
	ids := slices.Sorted(maps.Keys(idle))
	return errors.Join(each(ctx, ids, func(ctx context.Context, id string) error {
		defer t.tidy(id, idle[id])
		return idle[id].YieldNoPanic(ctx)
	})...)
}

// idleEntries returns the entries whose leases are idle or being released, by id.
func (t *Table) idleEntries() map[string]*entry {
	idle := make(map[string]*entry)
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, e := range t.entries {
		if _, yields := e.IdleSince(); yields {
			idle[id] = e
		} else {
			t.tidyLocked(id, e) // its release may have ended just now
		}
	}
	return idle
}
