package keyed

import (
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Table retains maxIdle IDs, however many are reused.
func TestIdleLeasesOfATableAreLimited(t *testing.T) {
	redistest.SkipUnlessLong(t)
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		table := newTable(s.Client(), time.Minute, time.Hour)
		// One ID at a time, because concurrent evictions are not exact.
		for i := range maxIdle + 100 {
			for range 2 { // the second use is retained, once the subscriber is active
				unlock, err := table.LockAll(t.Context(), []string{fmt.Sprint(i)}, lock.WaitLimit{})
				if err != nil {
					t.Fatal(err)
				}
				unlock()
				s.WaitIdle()
			}
		}
		if n := table.template.IdleCount(); n != maxIdle {
			t.Errorf("%d leases are idle, want %d", n, maxIdle)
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
