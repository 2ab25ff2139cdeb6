package send

import (
	"time"

	"github.com/warlock-go/warlock/internal/driver"
)

// go-redis closes a connection on which a command gets READONLY. If new connections are read-only
// too, each command would cost a dial. So once a check has shown that, new requests are not sent.
// They wait for the next check, and fail only if the server is still read-only.

const (
	// A check's finding is fresh for this long, plus the time that the check took.
	freshFor = 2 * minCheckInterval

	// After that the server may have recovered, and a check would be a needless delay. So requests
	// are sent, but only one for each open connection, until the finding is this old.
	readOnlyMemory = time.Minute
)

// readOnlyState is what a node knows about whether its server is read-only.
type readOnlyState struct {
	err     error // of the last probe, or nil unless that was READONLY
	at      time.Time
	took    time.Duration
	writers map[any]bool // the scripts that have been rejected; a replica runs those that only read
}

// rejection returns READONLY if the server has just been found read-only, and otherwise nil.
func (s *readOnlyState) rejection() error {
	if s.err == nil || time.Since(s.at).Abs() >= freshFor+s.took {
		return nil
	}
	return s.err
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
		n.checkBrokenLocked(driver.ReadOnly, r.key())
	default:
		n.holdLocked(r, driver.ReadOnly)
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
