package judge

import (
	"testing"
	"time"
)

// reads lets process 0 read from 1 to 200. A writer of process 1 calls at 10,
// and waits for the end of that. A second reader of process 0 calls at called,
// and joins the first.
func (b *builder) reads(called int) {
	first := b.holds(0, 0, 1, 200, 10)
	b.holds(1, 10, 201, 210, 30)
	b.joins(b.holds(0, called, called+1, 150, 10), first)
}

// joined are made-up histories in which readers join the lease of their
// process, by their names.
var joined = map[string]madeUp{
	"a reader that is let in though a writer waits": {func(h *builder) {
		h.reads(100)
	}, []string{"joins"}},
	"the same, as messages were late": {func(h *builder) {
		h.reads(100)
		h.suffers(DelaysMessages, everywhere, AllKeys, 20, 21)
	}, nil},
	"the same, on slow lines": {func(h *builder) {
		h.reads(100)
		h.LineDelay = time.Millisecond
	}, nil},
	"a reader that is let in before its process must know of the writer": {func(h *builder) {
		h.reads(20)
	}, nil},
	"a reader that is let in before the writer comes": {func(h *builder) {
		h.reads(5)
	}, nil},
	"a reader that waited together with one that came before the writer": {func(h *builder) {
		h.holds(2, 0, 1, 100, 10)
		first := h.holds(0, 5, 101, 200, 20)
		h.holds(1, 10, 201, 210, 30)
		h.joins(h.holds(0, 50, 101, 150, 20), first)
	}, nil},
}

// The judge of readers that join finds what it is for, and no more.
func TestJudgeOfJoins(t *testing.T) { testJudges(t, joined) }
