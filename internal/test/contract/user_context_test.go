package contract_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Any goroutine may unlock. If that hands the lease off while Do runs, Do's
// context ends but the next holder's does not.
func TestLocalHandOffEndsTheContextOfDo(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), "invoice:42", time.Minute)
		started, finish := make(chan context.Context), make(chan struct{})
		m.Lock()
		for range 3 { // with several waiters, the next grant reserves tokens for hand-offs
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

// A blockingContext, once armed, blocks in Value until unblocked is closed.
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

// Canceling a context calls methods on its parent, which may block on a user's
// mutex. That must not delay the call that discovers a lost lease.
func TestLossDoesNotWaitForTheUsersContext(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(s.Client(), "invoice:42", time.Minute)
		parent := &blockingContext{Context: t.Context(), unblocked: make(chan struct{})}
		err := m.Do(parent, func(ctx context.Context) error {
			lease, extended := warlock.LeaseFrom(ctx), make(chan error, 1)
			s.Do("DEL", "invoice:42")
			parent.armed.Store(true)
			go func() { extended <- lease.Extend(t.Context(), time.Minute) }()
			synctest.Wait()
			if len(extended) == 0 {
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

// neverDone is like context.WithoutCancel, but still reports its parent's deadline.
type neverDone struct{ context.Context }

func (neverDone) Done() <-chan struct{} { return nil }
func (neverDone) Err() error            { return nil }

func TestUnlockWithAContextThatIgnoresItsDeadline(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		m := warlock.NewMutex(wrap(link.Client(s)), "invoice:42", 2*time.Second)
		m.Lock()
		deadline := m.Lease().Deadline()
		request, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		link.Freeze()
		err := m.UnlockContext(neverDone{request})
		if late := time.Since(deadline); late != 0 || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("UnlockContext returned %v, %v after the lease's deadline; "+
				"want ErrUnavailable at the deadline", err, late)
		}
		link.Thaw()
		s.WaitIdle()
	})
}
