package quorum

import (
	"context"
	"fmt"
	"time"
)

// A server's quarantine lasts for the longest TTL in use, which the epochs record (see
// epoch.go). This file tracks the longest TTL of this process.

// Prepare records that this process uses leases of up to ttl. Every epoch that it
// writes from now on covers that TTL.
func (q *Quorum) Prepare(ttl time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.ttl = max(q.ttl, ceilMillis(ttl))
}

// ceilMillis rounds d up to milliseconds, the resolution of Redis.
func ceilMillis(d time.Duration) time.Duration {
	return (d + time.Millisecond - 1).Truncate(time.Millisecond)
}

func (q *Quorum) longestTTL() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.ttl
}

// recordTTL makes sure that a majority's epochs have covered a lease of leaseTTL, and its
// minimum hold. Otherwise one server could grant such a lease and lose it, before any other
// knows how long its quarantine must be. began is when the call for the lease began.
func (l *Lock) recordTTL(ctx context.Context, leaseTTL time.Duration, began time.Time) error {
	q := l.quorum
	ttl := max(leaseTTL, l.minHold)
	if q.isRecorded(ttl) {
		return nil
	}
	if !q.persistent {
		if err := q.syncMajority(ctx, ttl, began, slowServerTimeout(leaseTTL)); err != nil {
			return err
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.recordedTTL = max(q.recordedTTL, ttl)
	q.clock.setQuarantine(q.recordedTTL)
	return nil
}

func (q *Quorum) isRecorded(ttl time.Duration) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return ttl <= q.recordedTTL
}

// syncMajority waits until a majority has epochs that cover ttl, and were cached since the given
// time. An older one does not count, because the server may have lost the TTL with its data.
// It waits for at most timeout, unless this is the first sync.
func (q *Quorum) syncMajority(
	ctx context.Context, ttl time.Duration, since time.Time, timeout time.Duration,
) error {
	if !q.synced.Load() { // the first sync takes more round trips
		timeout = firstSyncTimeout
	}
	t := q.broadcast(ctx, timeout, func(ctx context.Context, s *server) error {
		if s.epochCovers(ttl) && s.syncedBefore(since) {
			s.invalidateEpoch()
		}
		return q.ensureEpoch(ctx, s, ttl)
	})
	if len(t.granted) < q.majority {
		return newQuorumError(q, t.failed,
			fmt.Sprintf("%d of %d servers are ready", len(t.granted), len(q.servers)))
	}
	return nil
}

func (s *server) syncedBefore(t time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.syncedAt.Before(t)
}
