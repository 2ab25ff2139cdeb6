package contract_test

import (
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestMain(m *testing.M) { locktest.Main(m) }

// timeline is the time of a test: a fake clock, and miniredis moved in step.
type timeline struct {
	*clockwork.FakeClock
	s *redistest.Server
}

func newTimeline(s *redistest.Server) timeline {
	tl := timeline{clockwork.NewFakeClock(), s}
	s.Mini.SetTime(tl.Now())
	return tl
}

// pass lets d go by when all goroutines have set their timers.
func (tl timeline) pass(d time.Duration) {
	tl.s.Settle()
	tl.jump(d)
}

// jump lets d go by in the middle of what goroutines do, as while the process is
// stopped: first at the server.
func (tl timeline) jump(d time.Duration) {
	tl.s.Mini.FastForward(d)
	tl.s.Mini.SetTime(tl.Now().Add(d))
	tl.Advance(d)
}
