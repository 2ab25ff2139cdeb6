package contract_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Any goroutine may unlock. If that hands the lease to another goroutine while Do runs, the
// context of that Do ends, and the next holder's context does not.
func TestLocalHandOffEndsTheContextOfDo(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), "invoice:42", time.Minute)
		started, finish := make(chan context.Context), make(chan struct{})
		m.Lock()
		for range 3 { // with several waiting, the next grant reserves tokens for hand-offs
			go m.Do(t.Context(), func(ctx context.Context) error {
				started <- ctx
				<-finish
				return nil
			})
		}
		synctest.Wait()
		m.Unlock()
		first := <-started
		deadline := warlock.LeaseFrom(first).Deadline()
		time.Sleep(time.Millisecond)
		m.Unlock()
		second := <-started
		if !warlock.LeaseFrom(second).Deadline().Equal(deadline) {
			t.Error("the second Do got a new lease, want a local hand-off")
		}
		if context.Cause(first) != context.Canceled || second.Err() != nil {
			t.Errorf("the contexts ended with %v and %v, want context.Canceled and nil",
				context.Cause(first), second.Err())
		}
		close(finish)
		<-started
		s.Settle()
	})
}
