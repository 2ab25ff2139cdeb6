package lock

import (
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/refmap"
)

// The exclusive tries of one client and key share attempts, whichever Mutex, Keyed or function
// they come from. One of them, the leader, makes an ordinary attempt. Tries that arrive meanwhile
// cannot use its refusal, which may predate a release that they know of. They form a party, one
// of whose members leads the next attempt for all. An attempt can end in three ways:
//
//   - It is refused. So is its party, whose calls all began before it.
//   - It gets the lock. All waiting tries are refused, because the leader holds the lock now.
//   - It fails, or a party runs out of patience. All waiting tries then make their own attempts.
//     So no call gets another's error, and a request that hangs delays others only briefly.
//
// Readers and permits do not share in this way, because a grant to one does not answer the others.

// A party's patience is in real time. It needs two round trips, and allows twice as long.
const (
	minPatience        = 25 * time.Millisecond
	maxPatience        = time.Second
	patienceRoundTrips = 4
)

// A tryTable has a trySharer for each key that is being tried.
type tryTable = refmap.Map[tryKey, trySharer]

type tryKey struct {
	key string
	ttl time.Duration // it decides how long an attempt waits for a retained lock
}

// A trySharer lets the tries of one key share attempts. The zero value is ready for concurrent use.
type trySharer struct {
	mu      sync.Mutex // guards the following, and the parties until they end
	leader  *waiter    // nil between attempts
	current *party     // waits for the leader's attempt; may be nil
	next    *party     // waits for that attempt to end; may be nil
}

// A party is the tries that wait for the same attempt.
type party struct {
	members  int
	patience time.Duration
	timer    *time.Timer   // ends the patience
	wake     chan struct{} // a value asks one member to lead; closed when the party has ended
	refusal  *refusal      // its result; if nil, each member makes its own attempt
}

// sharedAttempt is like attempt, but may be refused without a request of its own.
func (c caller) sharedAttempt(w *waiter) bool {
	g := c.cfg.group
	timeout := c.attemptTimeout()
	if w.mode != Write || g.tries == nil || w.ctx.Err() != nil || c.queue.refuses(w.mode) {
		return c.attempt(w, timeout)
	}
	e, _ := g.tries.Ref(tryKey{key: c.backend.Key(), ttl: c.cfg.ttl}, nil)
	defer e.Unref()
	s := &e.Value
	if p := s.join(w, max(minPatience, patienceRoundTrips*g.latency()), timeout); p != nil {
		start := time.Now()
		if r := s.await(w, p); r != nil {
			w.result.refusal = *r
			w.result.refusal.at = c.cfg.clock.Now() // the leader may have another clock
			return false
		}
		timeout -= min(time.Since(start), p.patience)
	}
	var answer *result                     // stays nil if the attempt says nothing about the key
	defer func() { s.finish(w, answer) }() // even if a hook exits the goroutine
	locked := c.attempt(w, timeout)
	if locked || w.foundBusy() && !w.result.refusal.stuck {
		answer = &w.result
	}
	return locked
}

// join adds w to the next party, and returns that. It returns nil if w is to make its attempt now:
// as the leader, or because waiting might take more than half of the time that it has.
func (s *trySharer) join(w *waiter, patience, timeout time.Duration) *party {
	if deadline, ok := w.ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.next != nil:
		patience = s.next.patience
	case s.leader == nil:
		s.leader = w
		return nil
	}
	if patience > min(maxPatience, timeout/2) {
		return nil
	}
	if s.next == nil {
		s.next = &party{patience: patience, wake: make(chan struct{}, 1)}
		s.next.timer = time.AfterFunc(patience, s.onOverdue)
	}
	s.next.members++
	return s.next
}

// await waits for the refusal of w's party p. It returns nil if w is to make an attempt instead,
// or if w's context is done.
func (s *trySharer) await(w *waiter, p *party) *refusal {
	select {
	case <-w.ctx.Done():
		s.leave(p)
		return nil
	case _, asked := <-p.wake:
		if asked && s.lead(w, p) {
			return nil
		}
		return p.refusal
	}
}

// lead makes w the leader of p, which takes no more members. It returns false if p has ended.
func (s *trySharer) lead(w *waiter, p *party) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next != p {
		return false
	}
	s.leader = w
	s.current, s.next = p, nil
	return true
}

// leave removes a member from p.
func (s *trySharer) leave(p *party) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.members--
	if p.members == 0 && s.next == p {
		p.end(nil)
		s.next = nil
	}
}

// finish passes on the answer to w's attempt, which may be nil, if w is the leader.
func (s *trySharer) finish(w *waiter, answer *result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.leader != w:
	case s.current == nil && s.next == nil:
		s.leader = nil
	case answer == nil:
		s.endAllLocked(nil)
	case answer.hold != nil:
		s.endAllLocked(new(answer.hold.grant.asRefusal()))
	default:
		s.current.end(new(answer.refusal))
		s.leader, s.current = nil, nil
		if s.next != nil {
			s.next.wake <- struct{}{}
		}
	}
}

func (s *trySharer) onOverdue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endAllLocked(nil)
}

// endAllLocked ends both parties with r, and forgets the leader, so the next try leads at once.
func (s *trySharer) endAllLocked(r *refusal) {
	s.current.end(r)
	s.next.end(r)
	s.leader, s.current, s.next = nil, nil, nil
}

// end wakes the members of p, which may be nil.
func (p *party) end(r *refusal) {
	if p != nil {
		p.refusal = r
		p.timer.Stop()
		close(p.wake)
	}
}
