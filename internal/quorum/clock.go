package quorum

import (
	"slices"
	"sync"
	"time"
)

// A clock estimates the servers' time, from which a client derives the tokens
// and queue positions that it proposes. It follows the median server, so
// neither the local clock nor a minority of wrong clocks matters. The estimates
// of two processes differ by about a round trip.
type clock struct {
	start time.Time // origin of local time, which does not follow wall clock changes

	mu      sync.Mutex    // guards the following
	offsets []offset      // indexed by server
	maxLead time.Duration // how far now may be ahead of the servers
}

func newClock(servers int, start time.Time) clock {
	return clock{start: start, offsets: make([]offset, servers)}
}

// local converts a result of time.Now to a time that ignores wall clock changes.
func (c *clock) local(now time.Time) time.Time { return c.start.Round(0).Add(now.Sub(c.start)) }

// An offset is how far a server's clock is ahead of the local one. The server read its
// clock between the request and the reply, so the error is at most half a round trip.
type offset struct {
	value    time.Duration
	maxError time.Duration // error bound when it was measured
	at       time.Time     // when it was measured, or zero if never
}

// maxDrift is the highest rate at which two clocks are assumed to drift apart.
const maxDrift = 1.0 / 1024

func (o offset) maxErrorAt(now time.Time) time.Duration {
	return o.maxError + time.Duration(float64(now.Sub(o.at))*maxDrift)
}

// observe records the time that a server reported in a reply that has just
// arrived. It keeps an earlier, more accurate sample unless the clock has
// jumped since, as NTP's clock filter does (RFC 5905).
func (c *clock) observe(server int, serverTime, sent time.Time) {
	if serverTime.IsZero() {
		return
	}
	now := time.Now()
	half := now.Sub(sent) / 2
	o := offset{value: serverTime.Sub(c.local(now).Add(-half)), maxError: half, at: now}
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.offsets[server]
	maxError := before.maxErrorAt(now)
	if before.at.IsZero() || o.maxError <= maxError ||
		(o.value-before.value).Abs() > o.maxError+maxError {
		c.offsets[server] = o
	}
}

// sortedLocked returns f of each known offset, in ascending order.
func (c *clock) sortedLocked(f func(offset) time.Duration) []time.Duration {
	known := make([]time.Duration, 0, len(c.offsets))
	for _, o := range c.offsets {
		if !o.at.IsZero() {
			known = append(known, f(o))
		}
	}
	slices.Sort(known)
	return known
}

// aheadLocked returns the offset to assume: the likeliest, unless that may be too high by
// more than maxLead, as after a late request.
func (c *clock) aheadLocked(o offset) time.Duration {
	return o.value - max(0, o.maxError-c.maxLead)
}

// setQuarantine bounds the lead by a quarter of the shortest possible quarantine. A token
// from further ahead could outlast a quarantine, and be granted again.
func (c *clock) setQuarantine(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.maxLead = d / 4
}

// now returns the servers' time in Unix microseconds.
func (c *clock) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.local(time.Now())
	if known := c.sortedLocked(c.aheadLocked); len(known) > 0 {
		now = now.Add(known[min(len(c.offsets)/2, len(known)-1)])
	}
	return now.UnixMicro()
}

// reached returns a time that the given server's clock has certainly reached, and at
// least one correct clock too. The result is therefore not in the future even if a
// minority of the clocks have jumped ahead. ok is false if too few times are known.
func (c *clock) reached(server int, now time.Time) (reached time.Time, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	atLeast := func(o offset) time.Duration { return o.value - o.maxErrorAt(now) }
	known := c.sortedLocked(atLeast)
	minority := (len(c.offsets) - 1) / 2
	own := c.offsets[server]
	if len(known) <= minority || own.at.IsZero() {
		return reached, false
	}
	return c.local(now).Add(min(atLeast(own), known[len(known)-1-minority])), true
}

// token returns a fencing token above floor.
func (c *clock) token(floor int64) int64 { return max(c.now(), floor+1) }

// knows reports whether the time of the given server is known.
func (c *clock) knows(server int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.offsets[server].at.IsZero()
}

// numKnown returns the number of servers whose time is known.
func (c *clock) numKnown() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.sortedLocked(c.aheadLocked))
}
