package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A server that has forgotten whom it voted for must not vote until each lease for which
// it may have voted has ended. It keeps a memory, one key, that says since when it has
// forgotten nothing (see memory.lua):
//
//   - FLUSHALL, or a restart without data, removes the memory. A restart from a copy of
//     older data, or a failover to a replica, gives the server another run ID than the
//     memory names. Each vote checks both in its own script. So there is no moment in
//     which a server has forgotten and votes.
//   - The client that finds this out writes a new memory. It says from when on the server
//     may vote again: when the longest ttl in use has passed.
//   - Until then, no client counts the server's votes. All clients agree, since they read
//     it from the server.
//   - The server's clock may leap ahead meanwhile, as after a boot. So that time counts as
//     reached only when other servers' clocks have reached it too: see quarantined.
//
// A client takes a quorum for new if no server that answers it has a memory, and it has read
// none before. Then a server counts from when it started: all of them may have lost power
// together. So there is one gap: a client of a new process takes a quorum for new if all servers
// that answer it were emptied, or were never used. It gives each server a second to answer.
//
// A server whose scripts may not use INFO has no run ID to tell. It could come back with older
// data and vote, so it does not vote, unless the servers are persistent.

// eligible returns the memory with which s may vote now, or why it may not. It first learns
// what s remembers, if that is not known or no more right. ttl is that of the lease. The
// memory of a server that forgets nothing is zero.
func (q *Quorum) eligible(
	ctx context.Context, s *server, ttl time.Duration,
) (m protocol.Epoch, err error) {
	if err := q.mismatch(); err != nil {
		return m, err
	}
	if err := q.expect(ctx, s, ttl); err != nil {
		return m, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if left := q.quarantinedLocked(s); left > 0 {
		return m, local(fmt.Sprintf("it has just started, or may have lost locks in a restart or "+
			"FLUSHALL: it will vote in %v", left.Round(time.Millisecond)))
	}
	return s.said.Epoch, nil
}

// memoryOf returns the memory with which s votes now, as far as this process knows. votes: it
// does.
func (q *Quorum) memoryOf(s *server) (m protocol.Epoch, votes bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	votes = !s.learned.IsZero() && q.quarantinedLocked(s) == 0
	return s.said.Epoch, votes
}

// memoryFor returns the memory with which s may be sent b, or why it may not. The vote
// on a refill counts for nothing, so s gives it in quarantine too.
func (q *Quorum) memoryFor(s *server, b protocol.Ballot) (protocol.Epoch, error) {
	if b.Round != protocol.RepairRound {
		return q.eligible(context.Background(), s, b.TTL)
	}
	err := q.expect(context.Background(), s, b.TTL)
	m, _ := q.memoryOf(s)
	return m, err
}

// expect has s note in its memory that a lease may live for ttl, unless s remembers that.
func (q *Quorum) expect(ctx context.Context, s *server, ttl time.Duration) error {
	ttl = max(inMilliseconds(ttl), q.longestTTL())
	if s.remembers(ttl) {
		return nil
	}
	if err := s.absent(); err != nil {
		return err
	}
	return q.learn(ctx, s, ttl)
}

// quarantinedLocked returns for how long s may not vote yet. This process waits for no longer
// than the longest ttl, counted by its own clock.
func (q *Quorum) quarantinedLocked(s *server) time.Duration {
	from := s.said.Epoch.From
	if q.persistent || from == 0 {
		return 0
	}
	now, left := time.Now(), time.Until(s.latest)
	if left <= 0 {
		return 0
	}
	if reached, ok := q.clock.reached(s.number, now); ok {
		left = min(left, time.UnixMilli(from).Sub(reached))
	}
	return max(left, 0)
}

// learnEvery is how often a client asks anew. A memory lives for longer.
const learnEvery = 12 * time.Hour

// remembers reports whether the memory of s is known, and stands for leases of ttl.
func (s *server) remembers(ttl time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.said.Epoch
	enough := m.TTL >= ttl || m == (protocol.Epoch{}) // it forgets nothing
	return time.Since(s.learned) < learnEvery && enough
}

// forgets notes that what s said of its memory is no more right.
func (s *server) forgets() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.learned = time.Time{}
}

// learn finds out what s remembers, and has it remember from now on, for leases of ttl.
// One goroutine learns of a server at a time. The first one of the Quorum learns of all
// servers: each of them then looks as it did before this process wrote to any.
func (q *Quorum) learn(ctx context.Context, s *server, ttl time.Duration) error {
	turn := s.learning
	if !q.met.Load() {
		turn = q.meeting
	}
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if s.remembers(ttl) { // another goroutine was quicker
		return nil
	}
	students, within := []*server{s}, bound(ttl)
	if !q.met.Load() {
		students, within = q.servers, mostBound
	}
	found := q.ask(ctx, students, within)
	if !q.persistent && !standing(found[s.number].said) {
		q.askRest(ctx, found, within)
		q.askAgain(ctx, found, within)
	}
	q.recordAll(ctx, students, found, ttl)
	for _, s := range students {
		if found[s.number].err == nil {
			q.met.Store(true)
		}
	}
	return found[s.number].err
}

// recordAll has the students that have answered remember what they are to remember from now on.
// It notes errors in found.
func (q *Quorum) recordAll(
	ctx context.Context, students []*server, found []finding, ttl time.Duration,
) {
	if q.persistent {
		return
	}
	isNew, errs := q.founds(found), make([]error, len(found))
	var all sync.WaitGroup
	for _, s := range students {
		if found[s.number].err == nil {
			record := func() error { return q.record(ctx, s, found, isNew, ttl) }
			all.Go(func() { send.Call(record, func(err error) { errs[s.number] = err }) })
		}
	}
	all.Wait()
	for i, err := range errs {
		if err != nil {
			found[i].err = err
		}
	}
}

// A finding is what a server has said of its memory, or why it has not.
type finding struct {
	server *server
	said   protocol.ServerInfo
	err    error
}

// ask asks some servers what they remember. It returns a finding for each server of the
// quorum. Once a majority has answered, it waits for the others for as long again. If no server
// has a memory, it waits for all: a server that misses the founding starts in quarantine.
func (q *Quorum) ask(ctx context.Context, servers []*server, within time.Duration) []finding {
	found := make([]finding, len(q.servers))
	for i := range found {
		found[i].err = errNotAsked
	}
	answers := make(chan finding, len(servers))
	for _, s := range servers {
		go q.askOne(ctx, s, within, answers)
		found[s.number].err = errBound
	}
	began, end, good, hurries := time.Now(), time.After(within), 0, false
	for range servers {
		select {
		case f := <-answers:
			found[f.server.number] = f
			if f.err == nil {
				good++
			}
		case <-end:
			return found
		case <-ctx.Done():
			return found
		}
		if !hurries && good >= q.majority && !q.founds(found) { // a frozen server is not waited for
			hurries, end = true, time.After(leastBound+time.Since(began))
		}
	}
	return found
}

// founds reports whether this process is to give the servers their first memories.
func (q *Quorum) founds(found []finding) bool {
	return !q.persistent && !q.founded.Load() && fresh(found)
}

// askOne asks a server what it remembers, and yields its answer.
func (q *Quorum) askOne(
	ctx context.Context, s *server, within time.Duration, answers chan<- finding,
) {
	var said protocol.ServerInfo
	ctx = context.WithoutCancel(ctx) // the client's time-outs end it: they say something of s
	send.Call(func() error {
		return s.do(ctx, within, func(ctx context.Context) (err error) {
			said, err = q.recollect(ctx, s)
			return err
		})
	}, func(err error) { answers <- finding{s, said, err} })
}

// askRest asks the servers that have not been asked yet.
func (q *Quorum) askRest(ctx context.Context, found []finding, within time.Duration) {
	var rest []*server
	for _, s := range q.servers {
		if errors.Is(found[s.number].err, errNotAsked) && s.absent() == nil {
			rest = append(rest, s)
		}
	}
	for i, f := range q.ask(ctx, rest, within) {
		if !errors.Is(f.err, errNotAsked) {
			found[i] = f
		}
	}
}

// askAgain goes on to ask those servers, for a moment, that have no memory while others
// have one: another process may be about to write the first memory of each.
func (q *Quorum) askAgain(ctx context.Context, found []finding, within time.Duration) {
	var pauses backoff.Backoff
	for range foundingPauses {
		without := q.without(found)
		if len(without) == 0 || fresh(found) || !backoff.Sleep(ctx, pauses.Next()) {
			return
		}
		for _, s := range without {
			found[s.number] = q.ask(ctx, []*server{s}, within)[s.number]
		}
	}
}

// foundingPauses last for 63 ms: longer than it takes to write the first memory of all servers.
const foundingPauses = 6

// without returns the servers that have answered, and have no memory.
func (q *Quorum) without(found []finding) (without []*server) {
	for _, s := range q.servers {
		if f := found[s.number]; f.err == nil && f.said.Epoch == (protocol.Epoch{}) {
			without = append(without, s)
		}
	}
	return without
}

// fresh reports whether no server that has answered has a memory.
func fresh(found []finding) bool {
	return !slices.ContainsFunc(found, func(f finding) bool {
		return f.err == nil && f.said.Epoch != (protocol.Epoch{})
	})
}

const errNotAsked = local("no request was sent")

// record has s remember what it is to remember from now on, and takes that in.
func (q *Quorum) record(
	ctx context.Context, s *server, found []finding, isNew bool, ttl time.Duration,
) (err error) {
	said := found[s.number].said
	for range 3 { // another client may write it meanwhile
		m, ok := said.Epoch, standing(said)
		if ok && m.TTL >= ttl {
			break
		}
		if !ok {
			if m, err = q.renewed(s, found, isNew, ttl); err != nil {
				return err
			}
		}
		m.TTL = max(m.TTL, ttl)
		if said, err = s.own.WriteEpoch(ctx, s.box.Name(), said, m); err != nil {
			return err
		}
	}
	q.founded.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	now, before := time.Now(), s.said.Epoch
	if s.latest.IsZero() || before.RunID != said.Epoch.RunID || before.From != said.Epoch.From {
		s.latest = now.Add(said.Epoch.TTL)
	}
	s.said, s.learned = said, now
	if !standing(said) {
		s.learned = time.Time{}
		return errUnsettled
	}
	return nil
}

const (
	errUnsettled = local("other clients keep changing its epoch record")
	errTooFew    = local("it may have lost locks, and too few other servers report how long " +
		"they may be held")
)

// standing reports whether a memory is of the server's present run.
func standing(r protocol.ServerInfo) bool {
	return r.Epoch != (protocol.Epoch{}) && r.Epoch.RunID == r.RunID
}

// recollect asks s what it remembers, and takes in what it says beside that.
func (q *Quorum) recollect(ctx context.Context, s *server) (protocol.ServerInfo, error) {
	sent := time.Now()
	said, err := s.own.ReadEpoch(ctx, s.box.Name())
	if err != nil {
		return said, err
	}
	q.clock.heard(s.number, said.Now, sent)
	s.box.PublishChecked(said.CannotPublish)
	if said.RunIDHidden != nil && !q.persistent {
		return said, protocol.PermanentError(said.RunIDHidden.Error(), adviceOn(said.RunIDHidden))
	}
	q.setRun(s, said.RunID)
	return said, q.compare(s, said.RunID)
}

// setRun records the run ID of s. Of a persistent server nothing else is needed.
func (q *Quorum) setRun(s *server, run string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.said.RunID = run
	if q.persistent {
		s.said, s.learned = protocol.ServerInfo{RunID: run}, time.Now()
	}
}

// run returns the run ID that s last reported.
func (s *server) run() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.said.RunID
}

// adviceOn returns what a user can do about a server that hides its run ID, for that reason.
func adviceOn(hidden error) string {
	if protocol.IsDenied(hidden) {
		return "allow the user INFO: it is needed to detect restarts"
	}
	return "scripts cannot detect whether this server restarted and lost writes: " +
		"use another server, or QuorumPersistent if it persists every write"
}

// compare returns an error if another server has the run ID of s.
func (q *Quorum) compare(s *server, run string) error {
	if run == "" {
		return nil
	}
	for _, other := range q.servers {
		if other != s && other.run() == run {
			q.twins.Store(new(fmt.Sprintf("%v and %v are the same server", s, other)))
			return q.mismatch()
		}
	}
	return nil
}

// renewed returns the memory for s, which has forgotten something. isNew says that nobody
// knows of a memory, and ttl is that of the lease.
//
// s may have voted for any lease that the others know of. A majority, of which s was one,
// noted the ttl of each. So one of any as many others as make a majority knows it.
func (q *Quorum) renewed(
	s *server, found []finding, isNew bool, ttl time.Duration,
) (protocol.Epoch, error) {
	said, others := found[s.number].said, 0
	m := protocol.Epoch{RunID: said.RunID, TTL: max(ttl, said.Epoch.TTL)}
	for i, f := range found {
		if f.err == nil && i != s.number {
			others++
		}
		m.TTL = max(m.TTL, f.said.Epoch.TTL)
	}
	since := said.Now // it may have forgotten something at any time
	switch {
	case !isNew && others < q.majority || others+1 < q.majority:
		return m, errTooFew
	case isNew && said.Uptime < 0:
		return m, nil
	case isNew && said.Uptime > time.Second:
		since = said.Now.Add(time.Second - said.Uptime)
	}
	m.From = since.Add(m.TTL).UnixMilli()
	return m, nil
}
