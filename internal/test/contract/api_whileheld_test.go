package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The context outlasts the caller's deadline and the TTL, has the values, and ends with the call.
func TestWhileHeldOutlastsTheCaller(t *testing.T) {
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		var inner, held context.Context
		mustMatch(t, newDo(s.Client())(deadlineIn(t, time.Second), func(ctx context.Context) error {
			inner = context.WithValue(ctx, traceKey{}, "order 7")
			held = warlock.WhileHeld(inner)
			time.Sleep(2 * heldTTL)
			if _, limited := held.Deadline(); limited || ctx.Err() == nil {
				t.Errorf("it has a deadline: %v; the caller's context has ended: %v", limited, ctx.Err())
			}
			if held.Value(traceKey{}) != "order 7" || warlock.LeaseFrom(held) != warlock.LeaseFrom(ctx) {
				t.Error("it lacks a value")
			}
			return errors.Join(context.Cause(held), warlock.WhileHeld(ctx).Err())
		}), nil)
		mustMatch(t, context.Cause(held), context.Canceled)
		mustMatch(t, warlock.WhileHeld(inner).Err(), context.Canceled)
	})
}

// A loss ends it, also after the caller has left. Do then reports the loss alone.
func TestWhileHeldEndsWithTheLease(t *testing.T) {
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		err := newDo(s.Client())(canceledIn(t, time.Millisecond), func(ctx context.Context) error {
			held, cancel := context.WithTimeout(warlock.WhileHeld(ctx), heldTTL)
			defer cancel()
			s.Do("DEL", locktest.Key)
			<-held.Done()
			for _, c := range []context.Context{held, warlock.WhileHeld(ctx)} {
				mustMatch(t, context.Cause(c), warlock.ErrLeaseLost)
			}
			return held.Err()
		})
		mustMatch(t, err, warlock.ErrLeaseLost)
		mustNotMatch(t, err, context.Canceled)
	})
}

// The loss of the outermost of several nested locks reaches the innermost call.
func TestWhileHeldEndsWithAnEnclosingHold(t *testing.T) {
	loseOuter := func(t *testing.T, s *redistest.Server, ctx context.Context) error {
		k := locktest.NewKeyed(s, heldTTL)
		return k.Do(ctx, "middle", func(ctx context.Context) error {
			return k.Do(context.WithoutCancel(ctx), "inner", func(ctx context.Context) error {
				held := warlock.WhileHeld(ctx)
				s.Do("DEL", locktest.Key)
				time.Sleep(heldTTL)
				mustMatch(t, context.Cause(warlock.WhileHeld(ctx)), warlock.ErrLeaseLost)
				return context.Cause(held)
			})
		})
	}
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		_ = newDo(s.Client())(t.Context(), func(ctx context.Context) error {
			mustMatch(t, loseOuter(t, s, context.WithoutCancel(ctx)), warlock.ErrLeaseLost)
			return nil
		})
	})
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := mustAcquire(t, s.Client())
		mustMatch(t, loseOuter(t, s, l.Context()), warlock.ErrLeaseLost)
		wantRelease(t, l, warlock.ErrLeaseLost)
	})
}

// A goroutine that is still working when the enclosing call returns is stopped, unless it was
// detached from that call.
func TestWhileHeldOfAJob(t *testing.T) {
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		client := s.Client()
		job := func(ctx context.Context, key string) <-chan error {
			return locktest.Go(func() error {
				return warlock.Do(ctx, client, key, heldTTL, func(ctx context.Context) error {
					time.Sleep(2 * time.Second)
					return warlock.WhileHeld(ctx).Err()
				})
			})
		}
		var attached, detached <-chan error
		var values context.Context
		mustMatch(t, newDo(s.Client())(t.Context(), func(ctx context.Context) error {
			values = context.WithoutCancel(ctx)
			attached, detached = job(ctx, "attached"), job(values, "detached")
			time.Sleep(time.Second)
			return nil
		}), nil)
		mustMatch(t, <-attached, context.Canceled)
		mustMatch(t, <-detached, nil)
		mustMatch(t, <-job(values, "later"), nil)
	})
}

// Readers share a lease, but the context of each ends with its own call.
func TestWhileHeldEndsWithItsOwnReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, heldTTL)
		mustMatch(t, rw.RDo(t.Context(), func(ctx context.Context) error {
			var other context.Context
			mustMatch(t, rw.RDo(t.Context(), func(ctx context.Context) error {
				other = warlock.WhileHeld(ctx)
				return nil
			}), nil)
			mustMatch(t, other.Err(), context.Canceled)
			return warlock.WhileHeld(ctx).Err()
		}), nil)
	})
}

func TestWhileHeldOutsideAnyLock(t *testing.T) {
	if ctx := t.Context(); warlock.WhileHeld(ctx) != ctx {
		t.Error("got another context")
	}
}
