package checker

import (
	"testing"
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
	"a reader that is admitted before the writer comes": {func(h *builder) {
		h.reads(5)
	}, nil},
}

func TestJoinHistories(t *testing.T) { runCases(t, joinCases) }
