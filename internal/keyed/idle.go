package keyed

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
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
		oldest.Value.YieldAsync()
	}
}

// oldestIdle approximates LRU: it samples a few idle grants and returns the
// entry of the oldest, or nil.
func (t *Table) oldestIdle() (oldest *entry) {
	const sample = 8
	var oldestSince time.Time
	n := 0
	for e := range t.entries.All() {
		if since, _ := e.Value.IdleSince(); !since.IsZero() {
			n++
			if oldest == nil || since.Before(oldestSince) {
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
	ctx = lock.OrBackground(ctx)
	var idle []*entry // those whose leases are idle or being released
	for _, e := range slices.Collect(t.entries.All()) {
		if _, yields := e.Value.IdleSince(); yields {
			idle = append(idle, e)
		}
		defer e.DropIfUnused() // its release may finish just before the call returns
	}
	slices.SortFunc(idle, func(a, b *entry) int { return strings.Compare(a.Key, b.Key) })
	return joinErrors(rethrow(lock.YieldAll(ctx, locksOf(idle))))
}
