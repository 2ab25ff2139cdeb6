package checker

import "testing"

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
		"a waiter gets a dropped Lock late": {waitsForDropped(1600), []string{"idle"}},
		"an expiry that is reported as a loss": {
			expiresWith(EventAcquired, EventLost, EventReleased), []string{"events"},
		},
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

// blamesRedis adds a call that waits for patience, and returns ErrUnavailable.
func blamesRedis(patience int) func(*builder) {
	return func(h *builder) {
		o := h.tryLock(1, 0, patience)
		o.Try, o.GaveUp, o.Unavailable, o.Patience = false, true, true, at(patience).Since(at(0))
	}
}

func TestSharedQueueHistories(t *testing.T) {
	runCases(t, map[string]testCase{
		"a hand-off":      {func(h *builder) { h.handsOffAfter(10) }, nil},
		"a late hand-off": {func(h *builder) { h.handsOffAfter(11) }, []string{"turn"}},
		"an ID that would free the next holder": {func(h *builder) {
			first, next := h.handsOffAfter(5)
			first.OwnID, next.OwnID = first.ID, ""
		}, []string{"own ID"}},
		"a call with no time for a reply":    {blamesRedis(1), nil},
		"a call that blames a healthy Redis": {blamesRedis(50), []string{"errors"}},
	})
}
