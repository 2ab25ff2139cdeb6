package contract_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Any goroutine may unlock. If that hands the lease to another goroutine while Do runs, the
// context of that Do ends, and the next holder's context does not.
func TestLocalHandOffEndsTheContextOfDo(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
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
		synctest.Wait()
		if !warlock.LeaseFrom(second).Deadline().Equal(deadline) {
			t.Error("the second Do got a new lease, want a local hand-off")
		}
		if context.Cause(first) != context.Canceled || second.Err() != nil {
			t.Errorf("the contexts ended with %v and %v, want context.Canceled and nil",
				context.Cause(first), second.Err())
		}
		close(finish)
		<-started
		s.WaitIdle()
	})
}

// A blockingContext's Value blocks, once it is armed, until unblocked is closed.
type blockingContext struct {
	context.Context
	armed     atomic.Bool
	unblocked chan struct{}
}

func (c *blockingContext) Value(key any) any {
	if c.armed.Load() {
		<-c.unblocked
	}
	return c.Context.Value(key)
}

// Cancelling a context calls methods of its parent, which may wait for a mutex of the user's.
// That must not hold up the call that finds a lease lost.
func TestLossDoesNotWaitForTheUsersContext(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), "invoice:42", time.Minute)
		parent := &blockingContext{Context: t.Context(), unblocked: make(chan struct{})}
		err := m.Do(parent, func(ctx context.Context) error {
			lease, extended := warlock.LeaseFrom(ctx), make(chan error, 1)
			s.Do("DEL", "invoice:42")
			parent.armed.Store(true)
			go func() { extended <- lease.Extend(t.Context(), time.Minute) }()
			if synctest.Wait(); len(extended) == 0 {
				t.Error("Extend waits for the parent of Do's context")
			}
			close(parent.unblocked)
			<-ctx.Done()
			return <-extended
		})
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Do: %v, want ErrLeaseLost", err)
		}
	})
}

// neverDone is a home-made context.WithoutCancel that still reports its parent's deadline.
type neverDone struct{ context.Context }

func (neverDone) Done() <-chan struct{} { return nil }
func (neverDone) Err() error            { return nil }

func TestUnlockWithAContextThatIgnoresItsDeadline(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		wrapped := struct{ redis.UniversalClient }{line.Client(s)}
		m := warlock.NewMutex(wrapped, "invoice:42", 2*time.Second)
		m.Lock()
		deadline := m.Lease().Deadline()
		request, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		line.Freeze()
		err := m.UnlockContext(neverDone{request})
		if late := time.Since(deadline); late != 0 || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("UnlockContext returned %v, %v after the lease's deadline; "+
				"want ErrUnavailable at the deadline", err, late)
		}
		line.Thaw()
		s.WaitIdle()
	})
}
