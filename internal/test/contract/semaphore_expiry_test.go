package contract_test

import (
	"context"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Without renewal, permits may be left to expire. Each frees its place, and ends for observers.
// A Release that comes anyway reports the expiry, and spares the valid permits.
func TestExpiredPermitFreesItsPlace(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		events := new(locktest.Recorder)
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 2, ttl,
			warlock.WithoutRenewal(), warlock.WithObserver(events), silently)
		start := time.Now()
		for i := range 6 {
			mustMatch(t, sem.Acquire(deadlineIn(t, 2*ttl)), nil)
			if turn := time.Since(start).Round(ttl / 2); turn != time.Duration(i/2)*ttl {
				t.Errorf("call %d was served after %v", i, time.Since(start))
			}
		}
		s.WaitIdle()
		released := 0
		for _, e := range events.Take() {
			if e.Kind == warlock.EventReleased {
				released++
			}
		}
		if released != 4 {
			t.Errorf("observers saw %d permits end, want 4", released)
		}
		for range 4 {
			mustMatch(t, sem.ReleaseContext(t.Context()), warlock.ErrLeaseLost)
		}
		if sem.TryAcquire() {
			t.Fatal("a valid permit was released")
		}
		for _, want := range []error{nil, nil, warlock.ErrNotHeld} {
			mustMatch(t, sem.ReleaseContext(t.Context()), want)
		}
	})
}

// The same goes for a function that runs for longer than its permit lasts.
func TestExpiredPermitOfDoFreesItsPlace(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 1, time.Second,
			warlock.WithoutRenewal(), silently)
		err := sem.Do(t.Context(), func(context.Context) error {
			return sem.Acquire(deadlineIn(t, 2*time.Second))
		})
		mustMatch(t, err, warlock.ErrLeaseLost)
		mustMatch(t, sem.ReleaseContext(t.Context()), nil)
	})
}
