package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A server that has lost its votes must not vote until every lease that it may have
// voted for has expired. Each server therefore stores an epoch record, a key that says
// from when on it may vote (see protocol.EpochKey).
//
//   - FLUSHALL or an empty restart removes the record. A restart from older data, or a
//     failover to a replica, changes the run ID from the one in the record. Every vote
//     checks both in the same script, so no vote can follow an undetected loss.
//   - The client that detects the loss writes a new epoch, which puts the server in
//     quarantine for the longest TTL in use. It learns that TTL from the other servers,
//     so a majority records a TTL before any server is asked for such a lease.
//   - No client counts the server's votes until then. All clients agree, because they
//     read the epoch from the server.
//   - The server's clock may jump ahead meanwhile, as after a boot. So the quarantine
//     only ends when other servers' clocks agree; see quarantineLeftLocked.
//
// A client considers the quorum new if no server that replies has an epoch, and it has
// never read one. A server's quarantine then counts from its start, because all of
// them may have lost power together. This leaves one gap: a new process mistakes a
// quorum for new if all servers that reply within a second were emptied or never used.
//
// A server whose scripts may not call INFO hides its run ID. It could restart with
// older data unnoticed, so it does not vote unless the servers are persistent.

// eligible returns the epoch in which s may vote for a lease of ttl, or why it may not
// vote. It reads the epoch first if necessary. A persistent server's epoch is zero.
func (q *Quorum) eligible(
	ctx context.Context, s *server, ttl time.Duration,
) (epoch protocol.Epoch, err error) {
	if err := q.duplicateErr(); err != nil {
		return epoch, err
	}
	if err := q.ensureEpoch(ctx, s, ttl); err != nil {
		return epoch, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if left := q.quarantineLeftLocked(s); left > 0 {
		return epoch, localError(fmt.Sprintf("it has just started, or may have lost locks in a "+
			"restart or FLUSHALL: it will vote in %v", left.Round(time.Millisecond)))
	}
	return s.info.Epoch, nil
}

// cachedEpoch returns the last known epoch of s, and whether s may vote in it now.
func (q *Quorum) cachedEpoch(s *server) (epoch protocol.Epoch, votes bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	votes = !s.syncedAt.IsZero() && q.quarantineLeftLocked(s) == 0
	return s.info.Epoch, votes
}

// epochFor returns the epoch to send to s with b, or why b may not be sent.
// Repairs are also sent during a quarantine, because their votes are not counted.
func (l *Lock) epochFor(s *server, b protocol.Ballot) (protocol.Epoch, error) {
	q := l.quorum
	ttl := max(b.TTL, l.minHold)
	if b.Round != protocol.RepairRound {
		return q.eligible(context.Background(), s, ttl)
	}
	err := q.ensureEpoch(context.Background(), s, ttl)
	epoch, _ := q.cachedEpoch(s)
	return epoch, err
}

// ensureEpoch makes sure that the epoch of s is known and covers leases of ttl.
func (q *Quorum) ensureEpoch(ctx context.Context, s *server, ttl time.Duration) error {
	if s.epochCovers(ttl) {
		return nil
	}
	if err := s.skipReason(); err != nil {
		return err
	}
	return q.syncEpoch(ctx, s, ttl)
}

// quarantineLeftLocked returns how long s may not vote yet. Whatever the servers'
// clocks say, this process waits at most the epoch's TTL by its own clock.
func (q *Quorum) quarantineLeftLocked(s *server) time.Duration {
	from := s.info.Epoch.From
	if q.persistent || from == 0 {
		return 0
	}
	now := time.Now()
	left := time.Until(s.quarantineEnd)
	if left <= 0 {
		return 0
	}
	if reached, ok := q.clock.reached(s.index, now); ok {
		left = min(left, time.UnixMilli(from).Sub(reached))
	}
	return max(left, 0)
}

// epochRefreshInterval is how long an epoch is cached. The record lives longer.
const epochRefreshInterval = 12 * time.Hour

// epochCovers reports whether the epoch of s is cached and covers leases of ttl.
func (s *server) epochCovers(ttl time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	epoch := s.info.Epoch
	enough := epoch.TTL >= ttl || epoch == (protocol.Epoch{}) // zero for a persistent server
	return time.Since(s.syncedAt) < epochRefreshInterval && enough
}

func (s *server) invalidateEpoch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.syncedAt = time.Time{}
}

// syncEpoch reads the epoch of s, and writes one that covers ttl if necessary.
// One goroutine syncs a server at a time. The first sync covers all servers, so
// that each is seen as it was before this process wrote to any.
func (q *Quorum) syncEpoch(ctx context.Context, s *server, ttl time.Duration) error {
	sem := s.syncing
	if !q.synced.Load() {
		sem = q.firstSync
	}
	select {
	case sem <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	if sem == q.firstSync && q.synced.Load() { // s may be frozen, and must not delay the others
		<-sem
		return q.syncEpoch(ctx, s, ttl)
	}
	defer func() { <-sem }()
	if s.epochCovers(ttl) { // another goroutine has synced it
		return nil
	}
	// The longest TTL also serves the goroutines that are waiting for the semaphore.
	return q.readAndWriteEpochs(ctx, s, max(ceilMillis(ttl), q.longestTTL()))
}

const (
	// firstSyncTimeout bounds the first sync's wait for a majority. With a dial, TLS, a login and a
	// script to load, that may take ten round trips, and to start again would only repeat them.
	// Servers that need longer are too slow for a ballot anyway.
	firstSyncTimeout = 10 * maxReplyTimeout

	// minorityTimeout is how long, from its start, the first sync waits for a silent minority.
	minorityTimeout = 1500 * time.Millisecond
)

// readAndWriteEpochs does the work of syncEpoch, which holds the semaphore.
func (q *Quorum) readAndWriteEpochs(ctx context.Context, s *server, ttl time.Duration) error {
	targets := []*server{s}
	timeout := slowServerTimeout(ttl)
	readTimeout := timeout
	if !q.synced.Load() {
		targets = q.servers
		timeout = minorityTimeout
		readTimeout = firstSyncTimeout
	}
	replies := q.readEpochs(ctx, targets, readTimeout)
	if !q.persistent && !hasCurrentEpoch(replies[s.index].info) {
		q.readRemaining(ctx, replies, timeout)
		q.rereadMissing(ctx, replies, timeout)
	}
	seemsNew := q.isNewQuorum(replies) && slices.ContainsFunc(replies, epochReply.lacksEpoch)
	if seemsNew && ctx.Err() != nil { // the read may have missed the only server with an epoch
		return ctx.Err()
	}
	q.writeEpochs(ctx, targets, replies, ttl)
	for _, s := range targets {
		if replies[s.index].err == nil {
			q.synced.Store(true)
		}
	}
	own := replies[s.index]
	if own.err == nil && !q.persistent && own.info.Epoch.TTL < ttl { // every write lost a race
		return errEpochUnstable
	}
	return own.err
}

// writeEpochs writes and caches the epochs of the targets that replied, noting errors in
// replies.
func (q *Quorum) writeEpochs(
	ctx context.Context, targets []*server, replies []epochReply, ttl time.Duration,
) {
	if q.persistent {
		return
	}
	isNew := q.isNewQuorum(replies)
	read := slices.Clone(replies) // the writes use it while replies changes
	var writes sync.WaitGroup
	for _, s := range targets {
		if read[s.index].err != nil {
			continue
		}
		writes.Go(func() {
			r := &replies[s.index]
			if r.info, r.err = q.writeEpoch(ctx, s, read, isNew, ttl); r.err == nil {
				r.err = q.cacheEpoch(s, r.info)
			}
		})
	}
	writes.Wait()
}

// writeEpoch tries to give s a current epoch that covers ttl, unless it has one. It returns
// the last reply of s. Each request has a timeout, because s may have frozen since the read.
func (q *Quorum) writeEpoch(
	ctx context.Context, s *server, replies []epochReply, isNew bool, ttl time.Duration,
) (info protocol.ServerInfo, err error) {
	info = replies[s.index].info
	for attempt := range 3 { // another client may write it concurrently
		epoch := info.Epoch
		ok := hasCurrentEpoch(info)
		if ok && epoch.TTL >= ttl || !ok && attempt > 0 { // a loss since the read outdates replies
			break
		}
		if !ok {
			epoch, err = q.newEpoch(s, replies, isNew, ttl)
			if err == nil && !isNew {
				epoch, err = q.newEpoch(s, q.rereadOthers(ctx, s, replies), false, epoch.TTL)
			}
			if err != nil {
				return info, err
			}
		}
		epoch.TTL = max(epoch.TTL, ttl)
		limited, cancel := context.WithTimeout(ctx, maxReplyTimeout)
		info, err = s.epochLock.WriteEpoch(limited, s.subscriber.Name(), info, epoch)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) { // the caller must not mistake it for its own
			err = errReplyTimeout
		}
		if err != nil {
			return info, err
		}
	}
	return info, nil
}

// cacheEpoch records the result of writeEpoch.
func (q *Quorum) cacheEpoch(s *server, info protocol.ServerInfo) error {
	q.bootstrapped.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	before := s.info.Epoch
	if s.quarantineEnd.IsZero() || before.RunID != info.Epoch.RunID || before.From != info.Epoch.From {
		s.quarantineEnd = now.Add(info.Epoch.TTL)
	}
	s.info = info
	s.syncedAt = now
	if !hasCurrentEpoch(info) {
		s.syncedAt = time.Time{}
		return errEpochUnstable
	}
	return nil
}

const (
	errEpochUnstable = localError("other clients keep changing its epoch record")
	errTooFew        = localError("it may have lost locks, and too few other servers report " +
		"how long they may be held")
)

// hasCurrentEpoch reports whether the server has an epoch with its current run ID.
func hasCurrentEpoch(r protocol.ServerInfo) bool {
	return r.Epoch != (protocol.Epoch{}) && r.Epoch.RunID == r.RunID
}

// readEpoch reads the epoch of s, and records the time, run ID and permission
// to publish that come with it.
func (q *Quorum) readEpoch(ctx context.Context, s *server) (protocol.ServerInfo, error) {
	sent := time.Now()
	info, err := s.epochLock.ReadEpoch(ctx, s.subscriber.Name())
	if err != nil {
		return info, err
	}
	q.clock.observe(s.index, info.Now, sent)
	s.subscriber.PublishChecked(info.CannotPublish)
	if info.RunIDHidden != nil && !q.persistent {
		return info, protocol.PermanentError(info.RunIDHidden, adviceOn(info.RunIDHidden))
	}
	q.setRunID(s, info.RunID)
	return info, q.checkDuplicate(s, info.RunID)
}

// setRunID records the run ID of s, which is all that a persistent server needs.
func (q *Quorum) setRunID(s *server, runID string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.info.RunID = runID
	if q.persistent {
		s.info = protocol.ServerInfo{RunID: runID}
		s.syncedAt = time.Now()
	}
}

func (s *server) runID() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.info.RunID
}

// adviceOn returns advice for the user about a server that hides its run ID.
func adviceOn(hidden error) string {
	if protocol.IsDenied(hidden) {
		return "allow the user INFO: it is needed to detect restarts"
	}
	return "scripts cannot detect whether this server restarted and lost writes: " +
		"use another server, or QuorumPersistent if it persists every write"
}

// checkDuplicate returns an error if another server has the same run ID as s.
func (q *Quorum) checkDuplicate(s *server, runID string) error {
	if runID == "" {
		return nil
	}
	for _, other := range q.servers {
		if other != s && other.runID() == runID {
			q.duplicate.Store(new(fmt.Sprintf("%v and %v are the same server", s, other)))
			return q.duplicateErr()
		}
	}
	return nil
}

// newEpoch returns the epoch for s, which may have lost data. isNew is the
// result of isNewQuorum, and ttl is the TTL of the lease being requested.
//
// The quarantine must outlast every lease that s may have voted for. A majority
// recorded the TTL of each before that vote, so if q.majority other servers have
// been read after the loss, at least one of them knows it, unless it has lost data too. A
// server that hides its run ID does not count, because nobody keeps its record up to date.
func (q *Quorum) newEpoch(
	s *server, replies []epochReply, isNew bool, ttl time.Duration,
) (protocol.Epoch, error) {
	info := replies[s.index].info
	others := 0
	epoch := protocol.Epoch{RunID: info.RunID, TTL: max(ttl, info.Epoch.TTL)}
	for i, f := range replies {
		if f.err == nil && i != s.index {
			others++
		}
		epoch.TTL = max(epoch.TTL, f.info.Epoch.TTL)
	}
	since := info.Now // it may have lost data at any time until now
	switch {
	case !isNew && others < q.majority || others+1 < q.majority:
		return epoch, errTooFew
	case isNew && info.Uptime < 0:
		return epoch, nil
	case isNew && info.Uptime > time.Second:
		since = info.Now.Add(time.Second - info.Uptime)
	}
	epoch.From = since.Add(epoch.TTL).UnixMilli()
	return epoch, nil
}
