package send

import (
	"slices"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/guard"
)

// go-redis closes a connection on which a command gets READONLY. If new connections are read-only
// too, each command would cost a dial. So if rejections go on, a node asks a new connection. If that
// is read-only, new requests are diverted: they wait for the answer of the next one, and fail if it
// is the same. Any write that succeeds ends this.

const (
	// An answer is fresh for this long, plus the time that it took.
	freshFor = 2 * minCheckInterval

	// After that the server may have recovered, and asking would be a needless delay. So requests
	// are sent, but only one for each open connection, until the answer is this old.
	readOnlyMemory = time.Minute
)

// readOnlyState is what a node knows about whether its server is read-only.
type readOnlyState struct {
	writers map[any]bool // the scripts that have been rejected; a replica runs those that only read

	// The last answer.
	err  error // nil unless it was READONLY
	at   time.Time
	took time.Duration

	askedAt  time.Time
	asking   int         // questions may overlap, because a new connection can hang
	diverted []*request  // some may have been withdrawn
	timer    *time.Timer // asks again for them; nil if there are none
}

// rejection returns READONLY if that is a fresh answer, and otherwise nil.
func (s *readOnlyState) rejection() error {
	if s.err == nil || time.Since(s.at).Abs() >= freshFor+s.took {
		return nil
	}
	return s.err
}

// takeDiverted removes and returns the requests that still wait.
func (s *readOnlyState) takeDiverted() (waiting []*request) {
	if s.timer != nil {
		s.timer.Stop()
	}
	waiting = slices.DeleteFunc(s.diverted, func(r *request) bool { return r.finished })
	s.diverted, s.timer = nil, nil
	return waiting
}

// noteWriteLocked records what the result of r says about the server.
func (n *node) noteWriteLocked(r *request, result driver.Result) {
	switch s := &n.readOnly; {
	case result.Err != nil && n.client.IsReadOnly(result.Err):
		s.writers[r.Script] = true
		if r.breaks > 1 || n.breaks.inARow > 2 { // more than it takes to start a sweep
			n.askIfDueLocked(r.key())
		}
	case s.err != nil && result.Reply != nil && s.writers[r.Script]:
		n.resumeWritesLocked()
	}
}

// divertLocked keeps the new request r from a server that would reject it, and reports whether it
// has done so.
func (n *node) divertLocked(r *request) bool {
	s := &n.readOnly
	if s.err == nil || !s.writers[r.Script] || time.Since(s.at).Abs() >= readOnlyMemory {
		return false
	}
	switch err := s.rejection(); {
	case err == nil && n.hasConnToSpareLocked():
		return false
	case err != nil && r.Hurried:
		r.finishLocked(driver.Result{Err: err})
		n.askIfDueLocked(r.key())
	default:
		n.awaitAnswerLocked(r)
	}
	return true
}

// hasConnToSpareLocked reports whether n has no requests, or fewer than open connections.
func (n *node) hasConnToSpareLocked() bool {
	requests := len(n.flights)
	for _, q := range n.queues {
		requests += q.lenLocked()
	}
	pools := n.server.Pools()
	return requests < max(1, pools.Main.Open+pools.Pipeline.Open)
}

// awaitAnswerLocked has r wait until a new connection has answered.
func (n *node) awaitAnswerLocked(r *request) {
	s := &n.readOnly
	s.diverted = append(s.diverted, r)
	if r.divertedAt.IsZero() {
		r.divertedAt = time.Now()
	}
	if s.timer != nil {
		return
	}
	s.timer = time.AfterFunc(n.askIfDueLocked(r.key()), func() {
		n.client.mu.Lock()
		defer n.client.mu.Unlock()
		for _, r := range s.takeDiverted() {
			n.awaitAnswerLocked(r)
		}
	})
}

// askIfDueLocked probes key on a new connection if that is due, and returns when it is next.
func (n *node) askIfDueLocked(key string) (next time.Duration) {
	s := &n.readOnly
	interval := minCheckInterval
	if s.asking > 0 && s.rejection() == nil { // answers have stopped
		interval = maxCheckInterval
	}
	if since := time.Since(s.askedAt); since >= 0 && since < interval {
		return interval - since
	}
	began := time.Now()
	s.askedAt = began
	s.asking++
	p := driver.Probe{Server: n.server, Symptom: driver.ReadOnly, Key: key}
	go guard.Finally(func() error {
		_, err := n.client.AskNewConnection(p)
		return err
	}, func(err error) { n.onAnswer(began, err) })
	return interval
}

// onAnswer has the diverted requests sent, unless err is READONLY.
func (n *node) onAnswer(askedAt time.Time, err error) {
	n.client.mu.Lock()
	defer n.client.mu.Unlock()
	s := &n.readOnly
	s.asking--
	if !n.client.IsReadOnly(err) {
		n.resumeWritesLocked()
		return
	}
	s.err, s.at, s.took = err, time.Now(), time.Since(askedAt)
	pools := n.server.Pools()
	for i, r := range s.takeDiverted() {
		switch {
		case r.divertedAt.After(askedAt): // the server may have recovered before r began
			n.awaitAnswerLocked(r)
		case i == 0 && pools.Main.Idle+pools.Pipeline.Idle > 0: // that may still lead to a master
			n.client.requeueLocked([]*request{r})
		default:
			r.finishLocked(driver.Result{Err: err})
		}
	}
}

func (n *node) resumeWritesLocked() {
	n.readOnly.err = nil
	n.client.requeueLocked(n.readOnly.takeDiverted())
}

// Unreachable is like that of a Driver, but also reports that the server is read-only.
func (c *Client) Unreachable(key string) error {
	if err := c.rejection(key); err != nil {
		return err
	}
	return c.Driver.Unreachable(key)
}

func (c *Client) rejection(key string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.nodes[c.ServerOf(key)]; n != nil {
		return n.readOnly.rejection()
	}
	return nil
}
