package checker

import (
	"testing"
	"time"
)

// reads makes process 0 read from 1 to 200, with a writer in process 1 waiting
// from 10. A second reader in process 0 calls at called and joins the first.
func (b *builder) reads(called int) {
	first := b.holds(0, 0, 1, 200, 10)
	b.holds(1, 10, 201, 210, 30)
	b.joins(b.holds(0, called, called+1, 150, 10), first)
}

// joinCases are histories in which readers join their process's lease.
var joinCases = map[string]testCase{
	"a reader that is admitted though a writer waits": {func(h *builder) {
		h.reads(100)
	}, []string{"joins"}},
	"the same, because messages were late": {func(h *builder) {
		h.reads(100)
		h.fault(DelaysMessages, everywhere, AllKeys, 20, 21)
	}, nil},
	"the same, on slow links": {func(h *builder) {
		h.reads(100)
		h.LinkDelay = time.Millisecond
	}, nil},
	"a reader that is admitted before its process must know of the writer": {func(h *builder) {
		h.reads(20)
	}, nil},
	"a reader that is admitted before the writer comes": {func(h *builder) {
		h.reads(5)
	}, nil},
	"a reader that waited together with one that came before the writer": {func(h *builder) {
		h.holds(2, 0, 1, 100, 10)
		first := h.holds(0, 5, 101, 200, 20)
		h.holds(1, 10, 201, 210, 30)
		h.joins(h.holds(0, 50, 101, 150, 20), first)
	}, nil},
}

func TestJoinHistories(t *testing.T) { runCases(t, joinCases) }
