// Package board polls the locks on a Redis for the live views, top and serve.
package board

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/eviction"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
)

// A Snapshot is the result of one poll.
type Snapshot struct {
	At    time.Time // when the poll ended
	Found time.Time // when Locks were read; before At if the poll failed
	Locks []Lock    // busiest first, at most Board.MaxLocks
	More  int       // number of locks omitted from Locks

	// Searched is the approximate number of keys scanned so far, or 0 once the
	// first scan is complete. Until then, more locks may appear.
	Searched int

	// Err is the poll's error. Locks that could not be read, which is all of
	// them if the whole poll failed, keep their previous state.
	Err error

	Warning string // about a server that evicts, or ""
}

// Age returns how old Locks were when the poll ended. It is 0 if they were never read.
func (s Snapshot) Age() time.Duration {
	if s.Found.IsZero() {
		return 0
	}
	return s.At.Sub(s.Found)
}

// defaultMaxLocks is the default for Board.MaxLocks.
const defaultMaxLocks = 1000

// A Lock is the state of one lock. Its wait times are as of Snapshot.Found.
type Lock struct {
	warlock.Status

	// Since is when Holders[0] was first seen. Holders lists running holders first,
	// then in the order seen. Longer is set if the holder may be much older than
	// Since, because no recent poll saw the lock without it.
	Since  time.Time
	Longer bool
}

// A Board polls the locks whose keys match Pattern. It discovers them with a
// SCAN that is spread across polls. After the first poll, scanning and reading
// together use less than 5% of a server core.
type Board struct {
	Client   redis.UniversalClient
	Pattern  string        // Redis glob pattern, or "" for all locks
	Every    time.Duration // pause between polls; longer if there are many locks
	MaxLocks int           // maximum locks per Snapshot, or 0 for the default

	scanner     *scanner
	fastScanEnd time.Time            // end of the unthrottled scan; zero after the first success
	since       map[string]sightings // by key
	sawAllKeys  bool                 // whether the last poll scanned the entire keyspace
	readCost    time.Duration        // estimated server time to read the locks in the last poll
	last        Snapshot

	arrivals map[string]arrival // by key
	eviction eviction.Cache
}

// sightings records when each holder of a lock was first seen, by ID.
type sightings map[string]sighting

type sighting struct {
	at     time.Time
	longer bool // the holder may have been there well before at
}

// Run polls until ctx is done and passes each Snapshot to show.
func (b *Board) Run(ctx context.Context, show func(Snapshot)) {
	for ctx.Err() == nil {
		s := b.Poll(ctx)
		if ctx.Err() != nil {
			return
		}
		show(s)
		select {
		case <-ctx.Done():
		case <-time.After(b.pause()):
		}
	}
}

// Estimated server costs and their budgets. The scan gets whatever time reading
// the locks leaves, so it is faster with few locks and slower on a slow server.
const (
	costPerKey  = 2 * time.Microsecond  // to check whether a lock is in use
	costPerLock = 30 * time.Microsecond // to read its holders and waiters
	pollBudget  = 25                    // a poll may use 1/25 of the server's time
	readBudget  = 30                    // reading the locks alone may use 1/30
)

// pause returns the time to wait before the next poll.
func (b *Board) pause() time.Duration { return max(b.Every, readBudget*b.readCost) }

const pollTimeout = 10 * time.Second

// Poll scans for more locks and reads the state of all known ones.
func (b *Board) Poll(ctx context.Context) Snapshot {
	deadline := time.Now().Add(pollTimeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	until := b.scanDeadline()
	since := make(map[string]sightings, len(b.since))
	var s Snapshot
	err := b.scanner.resume(ctx, b.Client, until)
	if err == nil {
		s, err = b.read(ctx, since)
	}
	if err != nil {
		if !time.Now().Before(deadline) {
			err = fmt.Errorf("no reply within %v: %w", pollTimeout, err)
		}
		s = b.last
		s.At, s.Err = time.Now(), err
		return s
	}
	s.Warning = b.eviction.Check(ctx, b.Client)
	if !b.scanner.completed {
		s.Searched = b.scanner.scanned
	}
	slices.SortFunc(s.Locks, busier)
	if limit := cmp.Or(b.MaxLocks, defaultMaxLocks); len(s.Locks) > limit {
		s.Locks, s.More = s.Locks[:limit:limit], len(s.Locks)-limit
	}
	b.since, b.sawAllKeys, b.last, b.fastScanEnd = since, b.scanner.singlePass, s, time.Time{}
	return s
}

// firstScanTime bounds the unthrottled scan for the first Snapshot.
const firstScanTime = 2 * time.Second

// scanDeadline returns the scan deadline for a poll that starts now.
func (b *Board) scanDeadline() time.Time {
	now := time.Now()
	if b.scanner == nil {
		b.scanner, b.fastScanEnd = newScanner(b.Pattern), now.Add(firstScanTime)
	}
	until := now.Add(b.pause()/pollBudget - b.readCost)
	if b.fastScanEnd.After(until) {
		return b.fastScanEnd
	}
	return until
}

// read returns the locks that have holders or waiters, unsorted. An error that
// affects one lock goes in Snapshot.Err; a server-wide error is returned.
func (b *Board) read(ctx context.Context, since map[string]sightings) (Snapshot, error) {
	found := b.scanner.keys()
	keys := inUse(ctx, b.Client, found)
	readings := inspect(ctx, b.Client, keys)
	b.readCost = time.Duration(len(found))*costPerKey + time.Duration(len(keys))*costPerLock
	now := time.Now() // shared, so that holders first seen in one poll sort by key
	for _, r := range readings {
		if errors.Is(r.err, warlock.ErrUnavailable) || redis.IsAuthError(r.err) ||
			r.err != nil && ctx.Err() != nil {
			return Snapshot{}, r.err
		}
	}
	b.alignWaits(readings, now)
	s := Snapshot{At: now, Found: now}
	for i, r := range readings {
		switch {
		case r.err == nil && (r.status.Mode != warlock.ModeFree || len(r.status.Waiting) > 0):
			s.Locks = append(s.Locks, b.toLock(r.status, since, now))
		case r.err == nil, errors.Is(r.err, warlock.ErrBadKey): // free, or not a lock
		default:
			s.Err = cmp.Or(s.Err, r.err)
			if l, ok := b.previous(keys[i]); ok {
				s.Locks = append(s.Locks, l)
				since[l.Key] = b.since[l.Key]
			}
		}
	}
	return s, nil
}

// inUse returns the keys of the locks that may have holders or waiters. The map
// found gives each lock's queue key, or "" if that is unknown.
func inUse(
	ctx context.Context, client redis.UniversalClient, found map[string]string,
) (keys []string) {
	pipe := client.Pipeline()
	replies := make(map[string][2]*redis.DurationCmd, len(found))
	for key, queue := range found {
		if queue == "" {
			keys = append(keys, key)
			continue
		}
		replies[key] = [2]*redis.DurationCmd{pipe.PTTL(ctx, key), pipe.PTTL(ctx, queue)}
	}
	_, _ = pipe.Exec(ctx) // on error the key is kept, and Inspect reports the cause
	const missing = -2
	for key, ttls := range replies {
		if ttls[0].Val() != missing || ttls[1].Val() != missing {
			keys = append(keys, key)
		}
	}
	return keys
}

// inspect calls warlock.Inspect for each key, concurrently.
func inspect(ctx context.Context, client redis.UniversalClient, keys []string) []reading {
	const workers = 16
	readings := make([]reading, len(keys))
	next := make(chan int)
	var all sync.WaitGroup
	for range min(workers, len(keys)) {
		all.Go(func() {
			for i := range next {
				sent := time.Now()
				status, err := warlock.Inspect(ctx, client, keys[i])
				readings[i] = reading{status, err, sent, time.Now()}
			}
		})
	}
	for i := range keys {
		next <- i
	}
	close(next)
	all.Wait()
	return readings
}

// toLock converts status to a Lock, and records in since when each of its holders
// was first seen.
func (b *Board) toLock(status warlock.Status, since map[string]sightings, now time.Time) Lock {
	l := Lock{Status: status, Since: now}
	if len(l.Holders) == 0 {
		return l
	}
	at := make(sightings, len(l.Holders))
	for _, h := range l.Holders {
		before, ok := b.since[l.Key][h.ID]
		if !ok {
			before = sighting{now, !b.watched(l.Key, now)}
		}
		at[h.ID] = before
	}
	slices.SortFunc(l.Holders, func(a, b warlock.Holder) int {
		return cmp.Or(holder.Compare(a, b),
			at[a.ID].at.Compare(at[b.ID].at), cmp.Compare(a.ID, b.ID))
	})
	oldest := at[l.Holders[0].ID]
	l.Since, l.Longer, since[l.Key] = oldest.at, oldest.longer, at
	return l
}

// watched reports whether the previous poll would have seen any holder of key and
// was recent. It may be old if the process was suspended or Redis was down.
func (b *Board) watched(key string, now time.Time) bool {
	_, held := b.since[key]
	return (held || b.sawAllKeys) && now.Sub(b.last.Found) < 2*b.pause()+time.Second
}

// previous returns the state of key in the last successful poll.
func (b *Board) previous(key string) (Lock, bool) {
	for _, l := range b.last.Locks {
		if l.Key == key {
			return l, true
		}
	}
	return Lock{}, false
}

// busier orders locks by most waiters, longest wait, running holders first,
// longest held, and finally by key.
func busier(a, b Lock) int {
	return cmp.Or(
		cmp.Compare(b.Waiters(), a.Waiters()),
		cmp.Compare(b.LongestWait(), a.LongestWait()),
		cmp.Compare(holder.StateOfAll(a.Status), holder.StateOfAll(b.Status)),
		a.Since.Compare(b.Since),
		cmp.Compare(a.Key, b.Key),
	)
}

// Waiters returns the number of waiters, which may include crashed ones.
func (l Lock) Waiters() int { return len(l.Waiting) + l.MoreWaiting }

// LongestWait returns how long the first waiter has waited.
func (l Lock) LongestWait() time.Duration {
	if len(l.Waiting) == 0 {
		return 0
	}
	return l.Waiting[0].For
}
