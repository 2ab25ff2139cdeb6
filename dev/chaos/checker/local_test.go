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
	runCases(t, map[string]testCase{
		"a writer alongside a writer":     {afterFlush(60, writers), overlap},
		"a writer alongside a reader":     {afterFlush(60, readerFirst), overlap},
		"a reader alongside a writer":     {afterFlush(60, writerFirst), overlap},
		"a reader alongside a reader":     {afterFlush(60, readers), nil},
		"a writer at the reader's unlock": {afterFlush(51, readerFirst), nil},
	})
}
