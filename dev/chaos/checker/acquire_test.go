package checker

import (
	"testing"
	"time"
)

// drops adds a Lock without renewal that process 0 requests at 0, is granted at 300,
// and never releases. Its holder trusts it until 990, and Redis keeps it until 1300.
func (b *builder) drops() *Op {
	b.holds(2, -10, -9, 299, 5)
	o := b.holds(0, 0, 300, 0, 10)
	o.Single, o.Expires, o.Limited, o.Dropped, o.Lost = true, true, true, true, at(990)
	return o
}

// waitsForDropped adds a waiter that is granted the lock after a dropped Lock.
func waitsForDropped(granted int) func(*builder) {
	return func(h *builder) {
		h.drops()
		h.holds(1, 900, granted, granted+1, 20)
	}
}

// expiresWith adds a dropped Lock whose Observer receives the given events.
func expiresWith(kinds ...EventKind) func(*builder) {
	return func(h *builder) {
		h.Processes[0].Observed = true
		h.emits(h.drops(), kinds...)
	}
}

func TestAcquireHistories(t *testing.T) {
	runCases(t, map[string]testCase{
		"a waiter gets a dropped Lock at its expiry": {waitsForDropped(1301), nil},
		"a waiter gets a dropped Lock late":          {waitsForDropped(1600), []string{"idle"}},
		"a TryLock that is refused long after a dropped Lock has expired": {func(h *builder) {
			h.drops()
			h.tryLock(1, 1600, 1601)
		}, []string{"try lock"}},
		"an expiry that is reported as a release": {expiresWith(EventAcquired, EventReleased), nil},
		"an expiry that is not reported":          {expiresWith(EventAcquired), []string{"events"}},
		"an expiry that is reported as a loss": {
			expiresWith(EventAcquired, EventLost, EventReleased), []string{"events"},
		},
		"a deletion that is not reported as a loss": {func(h *builder) {
			expiresWith(EventAcquired, EventReleased)(h)
			h.Ops[1].Taken = true
			h.fault(MayLoseData, everywhere, 0, 900, 901)
		}, []string{"events"}},
		"a call that overtakes another of its process": {func(h *builder) {
			h.holds(1, 0, 1, 100, 10)
			h.holds(0, 5, 201, 210, 30).Single = true
			h.holds(0, 50, 101, 200, 20).Single = true
		}, []string{"local order", "order"}},
	})
}

// acquires is like holds, but for a call of Acquire whose Lock shows its ID.
func (b *builder) acquires(process, called, granted, unlock int, token int64) *Op {
	o := b.holds(process, called, granted, unlock, token)
	o.Single, o.OwnID = true, o.ID
	return o
}

// handsOffAfter adds a call of Acquire that hands the lock off ms after its grant.
func (b *builder) handsOffAfter(ms int) (first, next *Op) {
	first, next = b.acquires(0, 0, 1, ms, 10), b.acquires(0, 1, 1+ms, 50, 11)
	b.handsOff(first, next)
	first.OwnID, next.OwnID = first.ID+".10", first.ID
	return first, next
}

// readsBehindWriter adds a reader that waits from 5 to 101, a writer that queues behind
// it, and a second reader that sends the first one's position at sent.
func readsBehindWriter(sent int) func(*builder) {
	return func(h *builder) {
		h.holds(2, 0, 1, 100, 10)
		h.acquires(0, 5, 101, 200, 20).Read = true
		h.Requests[2].GotPosition = 7
		h.holds(1, 50, 201, 210, 40)
		h.acquires(0, sent, sent+1, 200, 30).Read = true
		h.Requests[6].Position = 7
	}
}

// blamesRedis adds a call that waits for patience, and returns ErrUnavailable.
func blamesRedis(patience int) func(*builder) {
	return func(h *builder) {
		o := h.tryLock(1, 0, patience)
		o.Try, o.GaveUp, o.Unavailable, o.Patience = false, true, true, at(patience).Since(at(0))
	}
}

// dialsSlowly is blamesRedis with dials of 100 ms, and the replica lag in milliseconds.
func dialsSlowly(lag, patience int) func(*builder) {
	return func(h *builder) {
		h.DialTime, h.ReplicaLag = 100*time.Millisecond, time.Duration(lag)*time.Millisecond
		blamesRedis(patience)(h)
	}
}

func TestTimeForDials(t *testing.T) {
	runCases(t, map[string]testCase{
		"too short for a dial":              {dialsSlowly(0, 109), nil},
		"enough for a dial":                 {dialsSlowly(0, 110), []string{"errors"}},
		"too short for two, with a replica": {dialsSlowly(1, 214), nil},
		"enough for two, with a replica":    {dialsSlowly(1, 215), []string{"errors"}},
		"enough for one, after an earlier reply": {func(h *builder) {
			h.DialTime, h.ReplicaLag = 100*time.Millisecond, time.Millisecond
			h.request(h.holds(1, 0, 1, 5, 10), Acquire, 0, Yes)
			o := h.tryLock(1, 10, 124)
			o.Try, o.GaveUp, o.Unavailable, o.Patience = false, true, true, 114*time.Millisecond
		}, []string{"errors"}},
	})
}

func TestSharedQueueHistories(t *testing.T) {
	runCases(t, map[string]testCase{
		"a hand-off":      {func(h *builder) { h.handsOffAfter(10) }, nil},
		"a late hand-off": {func(h *builder) { h.handsOffAfter(11) }, []string{"turn"}},
		"a hand-off of a lock without renewal": {func(h *builder) {
			_, next := h.handsOffAfter(5)
			next.Expires = true
		}, []string{"turn"}},
		"an ID that would free the next holder": {func(h *builder) {
			first, next := h.handsOffAfter(5)
			first.OwnID, next.OwnID = first.ID, ""
		}, []string{"own ID"}},
		"a reader that overtakes another of its process": {func(h *builder) {
			h.holds(1, 0, 1, 100, 10)
			h.acquires(0, 5, 102, 200, 30).Read = true
			h.acquires(0, 50, 101, 200, 20).Read = true
		}, []string{"local order"}},
		"a reader that follows another past a writer": {readsBehindWriter(101), nil},
		"a reader that uses an old position":          {readsBehindWriter(150), []string{"order"}},
		"a call with no time for a reply":             {blamesRedis(1), nil},
		"a call that blames a healthy Redis":          {blamesRedis(50), []string{"errors"}},
	})
}
