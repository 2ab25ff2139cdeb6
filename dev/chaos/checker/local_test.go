package checker

import "testing"

// afterFlush adds two holders in process 0. The first loses its lease at 20, and unlocks at
// unlock. The second enters at 51. edit then changes them.
func afterFlush(unlock int, edit func(first, second *Op)) func(*builder) {
	return func(h *builder) {
		h.fault(MayLoseData, everywhere, 0, 20, 21)
		first := h.holds(0, 0, 1, unlock, 10)
		first.Lost, first.Taken = at(30), true
		edit(first, h.holds(0, 50, 51, 70, 20))
	}
}

func TestLocalOverlap(t *testing.T) {
	overlap := []string{"local overlap"}
	writers := func(_, _ *Op) {}
	readerFirst := func(first, _ *Op) { first.Read = true }
	writerFirst := func(_, second *Op) { second.Read = true }
	readers := func(first, second *Op) { first.Read, second.Read = true, true }
	acquire := func(first, second *Op) { first.Single, second.Single = true, true }
	apart := func(_, second *Op) { second.Process, second.Slot = 1, 1 }
	runCases(t, map[string]testCase{
		"a writer alongside a writer":        {afterFlush(60, writers), overlap},
		"a writer alongside a reader":        {afterFlush(60, readerFirst), overlap},
		"a reader alongside a writer":        {afterFlush(60, writerFirst), overlap},
		"a reader alongside a reader":        {afterFlush(60, readers), nil},
		"a writer at the reader's unlock":    {afterFlush(51, readerFirst), nil},
		"two calls of Acquire":               {afterFlush(60, acquire), nil},
		"writers in two different processes": {afterFlush(60, apart), nil},
	})
}

// waitsForLingerer adds a holder whose deadline is 990, and whose lease may stay in Redis until
// 1300. It lingers until unlock. Another process is granted the lock at granted.
func waitsForLingerer(unlock, granted int) func(*builder) {
	return func(h *builder) {
		h.holds(2, 0, 1, 299, 5)
		o := h.holds(0, 5, 300, 0, 10)
		o.Limited, o.Lingered, o.Lost = true, true, at(990)
		o.UnlockCalled, o.Unlocked = at(unlock), at(unlock+1)
		h.holds(1, 900, granted, granted+1, 20)
	}
}

// waitsForStandIn adds a reader that lingers until 2500, and another whose RUnlock stands for it
// at 2100. A writer in another process is granted the lock at granted.
func waitsForStandIn(granted int) func(*builder) {
	return func(h *builder) {
		lingers := h.holds(0, 0, 1, 0, 10)
		lingers.Read, lingers.Limited, lingers.Lingered = true, true, true
		lingers.Lost, lingers.UnlockCalled, lingers.Unlocked = at(990), at(2500), at(2501)
		standIn := h.holds(0, 2000, 2001, 2100, 20)
		standIn.Read, standIn.Released = true, false
		h.holds(1, 2050, granted, granted+1, 30)
	}
}

func TestLingeringHolders(t *testing.T) {
	runCases(t, map[string]testCase{
		"a grant at the unlock":               {waitsForLingerer(1100, 1101), nil},
		"a grant long after the unlock":       {waitsForLingerer(1100, 1150), []string{"idle"}},
		"a grant at the last RUnlock":         {waitsForStandIn(2501), nil},
		"a grant long after the last RUnlock": {waitsForStandIn(2550), []string{"idle"}},
		"a grant at the expiry":               {waitsForLingerer(2000, 1301), nil},
		"a grant long after the expiry":       {waitsForLingerer(2000, 1600), []string{"idle"}},
	})
}
