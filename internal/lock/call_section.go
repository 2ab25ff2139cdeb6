package lock

import (
	"context"
	"errors"
	"iter"
	"sync"
	"sync/atomic"
)

// A section is the part of a program that runs under some holds: the function of a Do, or whatever
// uses a hold's own context. Go does not say which goroutine has locked what, so the library knows
// that only from contexts. A section is a context that adds itself as a value, and links to the
// section from which its call was made.
type section struct {
	context.Context
	holds []*Hold
	outer *section // nil if no other encloses it

	// visible is the result of HoldFrom. If it is nil, it still hides those of the outer sections,
	// whose tokens belong to other keys.
	visible *Hold

	returned atomic.Bool // the function of its Do has returned

	mu         sync.Mutex      // guards the following
	cause      error           // why the section of a Do has ended, or nil
	held       context.Context // the result of whileHeld; nil until needed
	cancelHeld context.CancelCauseFunc
}

type sectionKey struct{}

// Value implements context.Context.
func (s *section) Value(key any) any {
	if key == (sectionKey{}) {
		return s
	}
	return s.Context.Value(key)
}

// sectionOf returns the innermost section from which ctx derives, or nil.
func sectionOf(ctx context.Context) *section {
	s, _ := ctx.Value(sectionKey{}).(*section)
	return s
}

// newSection returns the section of a call under ctx that has got holds.
func newSection(ctx context.Context, holds []*Hold, visible *Hold) *section {
	outer := sectionOf(ctx)
	for outer != nil && outer.returned.Load() && ctx.Err() == nil { // ctx has only kept its values
		outer = outer.outer
	}
	return &section{Context: ctx, holds: holds, outer: outer, visible: visible}
}

// holdSection returns the section for h's own context, which is ctx. That has no values, and ends
// with h. No section encloses it, because a hold may outlive the call that took it.
func holdSection(ctx context.Context, h *Hold) *section {
	return &section{Context: ctx, holds: []*Hold{h}, held: ctx}
}

// HoldFrom returns the Hold in a context that Do or TryDo has passed to fn, or nil.
func HoldFrom(ctx context.Context) *Hold {
	if s := sectionOf(ctx); s != nil {
		return s.visible
	}
	return nil
}

// WhileHeld returns a context with the values of ctx that ends only with the section of ctx.
// It returns ctx if that is in no section.
func WhileHeld(ctx context.Context) context.Context {
	s := sectionOf(ctx)
	if s == nil {
		return ctx
	}
	return withValues{Context: s.whileHeld(), values: &ctx}
}

// whileHeld returns a context without values that ends with s.
func (s *section) whileHeld() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held == nil {
		s.held, s.cancelHeld = context.WithCancelCause(context.Background())
		if s.cause != nil {
			s.cancelHeld(s.cause)
		}
	}
	return s.held
}

// followOuter makes s end with the section that encloses it, until stop is called.
func (s *section) followOuter() (stop func() bool) {
	held := s.outer.whileHeld()
	if held.Err() != nil {
		s.onOuterEnd() // before the function starts
	}
	return context.AfterFunc(held, s.onOuterEnd)
}

// onOuterEnd ends s, unless the outer section has ended normally and has not canceled s. Then s is
// a job that was detached so as to outlive it.
func (s *section) onOuterEnd() {
	// This waits for the outer mutex, and so until the outer function's context is canceled too.
	cause := context.Cause(s.outer.whileHeld())
	if errors.Is(cause, ErrLeaseLost) || s.Err() != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.endLocked(cause)
	}
}

// endLocked ends s, unless it has ended before.
func (s *section) endLocked(cause error) {
	if s.cause == nil {
		s.cause = cause
	}
	if s.held != nil {
		s.cancelHeld(cause)
	}
}

// hasReportedLoss reports whether a lost lease has canceled a result of WhileHeld.
func (s *section) hasReportedLoss() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held != nil && errors.Is(s.cause, ErrLeaseLost)
}

// stillHeld yields the holds of s and of its outer sections that have valid leases, innermost
// first. s may be nil.
func (s *section) stillHeld() iter.Seq[*Hold] {
	return func(yield func(*Hold) bool) {
		for s := s; s != nil; s = s.outer {
			for _, h := range s.holds {
				if !s.returned.Load() && h.isHeld() && !yield(h) {
					return
				}
			}
		}
	}
}

// anyHeld returns the first hold of stillHeld, or nil. s may be nil.
func (s *section) anyHeld() *Hold {
	for h := range s.stillHeld() {
		return h
	}
	return nil
}

// holdsID reports whether s or an outer section holds a lock under id. s may be nil.
func (s *section) holdsID(id string) bool {
	for h := range s.stillHeld() {
		if h.grant.remote.ID == id {
			return true
		}
	}
	return false
}

// withValues is a context that also has the values of another.
type withValues struct {
	context.Context
	values *context.Context
}

func (c withValues) Value(key any) any {
	if v := c.Context.Value(key); v != nil { // how package context finds the cause
		return v
	}
	return (*c.values).Value(key)
}
