package lock

import (
	"context"
	"fmt"
	"time"

	"github.com/warlock-go/warlock/internal/driver"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Semaphore is a gate whose permits are interchangeable. It must be initialized by
// Init, and is safe for concurrent use. Copies share their permits.
type Semaphore struct {
	gate      *gate
	opts      *CallOptions
	waitLimit WaitLimit
}

// Init initializes s as the semaphore on key. It panics on an invalid argument.
func (s *Semaphore) Init(r driver.Redis, key string, limit int, ttl time.Duration, o *Options) {
	if err := o.Settings.checkSemaphore(key, limit); err != nil {
		panic(err.Error())
	}
	g := mustServerGroup(r, key, ttl, o, batched)
	cfg, b := g.mustOpen(key, key, ttl, o.Settings)
	s.gate = &gate{cfg: cfg, backend: b, parent: noParent{}, mode: Permit, limit: limit}
	s.opts = &o.Call
	s.waitLimit = o.WaitLimit
}

// WithMaxWait returns a copy of s with that limit.
func (s *Semaphore) WithMaxWait(waitLimit WaitLimit) Semaphore {
	return Semaphore{gate: s.gate, opts: s.opts, waitLimit: waitLimit}
}

func (s *Semaphore) caller() caller {
	if s.gate == nil {
		panic("warlock: uninitialized lock: use NewMutex, NewRWMutex or NewSemaphore")
	}
	g := s.gate
	return caller{cfg: g.cfg, opts: s.opts, waitLimit: s.waitLimit, backend: g.backend, queue: g}
}

// checkSemaphore returns an error if the limit or an option is invalid for a semaphore.
func (s *Settings) checkSemaphore(key string, limit int) error {
	var option, reason string
	switch {
	case limit < 1:
		return fmt.Errorf("warlock: the semaphore %s has %d permits: at least 1 is needed",
			protocol.Quote(key), limit)
	case s.MinHold > 0:
		option, reason = "WithMinHold", "a permit is free as soon as it is released"
	case s.Retention > 0:
		option, reason = "WithRetention", "unused permits are not retained"
	case s.Persistent:
		option, reason = "QuorumPersistent", "a semaphore uses a single server"
	default:
		return nil
	}
	return fmt.Errorf("warlock: %s is not supported for the semaphore %s: %s",
		option, protocol.Quote(key), reason)
}

// SetLimit changes the limit for the requests of this process. Held permits stay held.
func (s *Semaphore) SetLimit(limit int) {
	c := s.caller()
	if err := c.cfg.checkSemaphore(c.backend.Key(), limit); err != nil {
		panic(err.Error())
	}
	s.gate.setLimit(limit)
}

// Acquire takes a permit. It waits like Lock.LockContext.
func (s *Semaphore) Acquire(ctx context.Context) error {
	h, err := s.caller().lockContext(ctx, Permit)
	if h != nil {
		h.grant.lock.permit.putPooled()
	}
	return err
}

// TryAcquire makes one attempt. It logs an error instead of returning it.
func (s *Semaphore) TryAcquire() bool {
	acquired, err := s.TryAcquireContext(context.Background())
	if err != nil {
		s.caller().reporter().tryFailed("TryAcquire", err)
	}
	return acquired
}

// TryAcquireContext makes one attempt.
func (s *Semaphore) TryAcquireContext(ctx context.Context) (bool, error) {
	h, err := s.caller().tryLock(ctx, Permit)
	if h != nil {
		h.grant.lock.permit.putPooled()
	}
	return h != nil, err
}

// Do acquires a permit, runs fn, and releases it.
func (s *Semaphore) Do(ctx context.Context, fn func(context.Context) error) error {
	return s.caller().do(ctx, Permit, fn)
}

// TryDo is Do with one attempt. It reports whether fn ran.
func (s *Semaphore) TryDo(ctx context.Context, fn func(context.Context) error) (bool, error) {
	return s.caller().tryDo(ctx, Permit, fn)
}

// Release releases one permit. It panics if none is held, and logs any other error.
func (s *Semaphore) Release() {
	s.caller().reporter().unlocked("Release", s.releasePooled(context.Background(), unlockTimeout))
}

// ReleaseContext is like Release, but returns errors and waits for releaseTimeout.
func (s *Semaphore) ReleaseContext(ctx context.Context) error {
	ctx = OrBackground(ctx)
	return s.releasePooled(ctx, s.caller().cfg.releaseTimeout(ctx))
}

func (s *Semaphore) releasePooled(ctx context.Context, timeout time.Duration) error {
	c := s.caller()
	h, err := s.gate.takePooled()
	if err != nil {
		return c.backend.WrapError(opNames[Permit].unlock, err)
	}
	return h.unlock(ctx, timeout)
}
