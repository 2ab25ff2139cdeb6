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
		}, []string{"order"}},
	})
}
