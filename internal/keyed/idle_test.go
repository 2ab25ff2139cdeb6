package keyed

import (
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Table retains about maxIdle IDs, however many are reused.
func TestIdleLeasesOfATableAreLimited(t *testing.T) {
	redistest.SkipUnlessLong(t)
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		table := newTable(s.Client(), time.Minute, time.Hour)
		ids := make([]string, maxIdle+1000)
		for i := range ids {
			ids[i] = fmt.Sprint(i)
		}
		many := maxIdle * 9 / 10 // concurrent evictions may overshoot
		for range 3 {            // the second use activates the subscriber
			unlock, err := table.LockAll(t.Context(), ids...)
			if err != nil {
				t.Fatal(err)
			}
			unlock()
			s.WaitIdle()
		}
		if n := table.template.IdleCount(); n < many || n > maxIdle+16 {
			t.Errorf("%d leases are idle, want about %d", n, maxIdle)
		}
		redistest.Eventually(t, func() bool { return table.Len() == 0 }, "the others are released")
		if err := table.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		if n := table.template.IdleCount(); n != 0 {
			t.Errorf("%d leases are idle after Yield", n)
		}
		redistest.Eventually(t, func() bool { return table.Len() == 0 }, "no id is in use")
	})
}
