package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A Semaphore is a Lock whose goroutines wait at a gate instead of in its station.
//
// Init makes it usable. It must not be copied after that. Its methods may be called
// concurrently.
type Semaphore struct {
	lock Lock
}

// Init makes s the semaphore named key, of which limit permits may be held at once. It panics if
// an argument cannot be used.
func (s *Semaphore) Init(
	client redis.UniversalClient, key string, limit int, ttl time.Duration, o Options,
) {
	if err := o.checkSemaphore(key, limit); err != nil {
		panic(err.Error())
	}
	o.Instrument(ttl, client)
	o.EnableBatching(ttl)
	s.lock.Init(client, key, ttl, o)
	s.lock.gate = &gate{lock: &s.lock, limit: limit}
}

// checkSemaphore returns an error if there can be no semaphore with that limit and these options.
func (o *Options) checkSemaphore(key string, limit int) error {
	var option, reason string
	switch {
	case limit < 1:
		return fmt.Errorf("warlock: the semaphore %s has %d permits: at least 1 is needed",
			protocol.Quote(key), limit)
	case o.MinHold > 0:
		option, reason = "WithMinHold", "a permit is free as soon as it is released"
	case o.Retention > 0:
		option, reason = "WithRetention", "unused permits are not retained"
	case o.Persistent:
		option, reason = "QuorumPersistent", "a semaphore uses a single server"
	default:
		return nil
	}
	return fmt.Errorf("warlock: %s is not supported for the semaphore %s: %s",
		option, protocol.Quote(key), reason)
}

// SetLimit changes the limit for the requests of this process. Held permits stay held.
func (s *Semaphore) SetLimit(limit int) {
	s.lock.check()
	if err := s.lock.checkSemaphore(s.lock.server.Key(), limit); err != nil {
		panic(err.Error())
	}
	s.lock.gate.setLimit(limit)
}

// Acquire waits until ctx ends, or until the attempts are used up.
func (s *Semaphore) Acquire(ctx context.Context) error {
	h, err := s.lock.acquire(ctx, Permit)
	if h != nil {
		s.lock.gate.keep(h)
	}
	return err
}

// TryAcquire makes one attempt, and logs an error.
func (s *Semaphore) TryAcquire() bool {
	acquired, err := s.TryAcquireContext(context.Background())
	if err != nil {
		s.lock.logTryError("TryAcquire", err)
	}
	return acquired
}

// TryAcquireContext makes one attempt.
func (s *Semaphore) TryAcquireContext(ctx context.Context) (bool, error) {
	h, err := s.lock.try(ctx, Permit)
	if h != nil {
		s.lock.gate.keep(h)
	}
	return h != nil, err
}

// Do acquires a permit, runs fn, and releases it.
func (s *Semaphore) Do(ctx context.Context, fn func(context.Context) error) error {
	return s.lock.Do(ctx, Permit, fn)
}

// TryDo is Do with one attempt. It reports whether fn ran.
func (s *Semaphore) TryDo(ctx context.Context, fn func(context.Context) error) (bool, error) {
	return s.lock.TryDo(ctx, Permit, fn)
}

// Release panics if there is no permit to release, and logs any other error.
func (s *Semaphore) Release() {
	s.lock.check()
	switch err := s.release(context.Background(), patience); {
	case errors.Is(err, ErrNotHeld):
		panic(err)
	case err != nil:
		s.lock.logReleaseError("Release", err)
	}
}

// ReleaseContext releases one permit.
func (s *Semaphore) ReleaseContext(ctx context.Context) error {
	s.lock.check()
	return s.release(ctx, s.lock.answerTime())
}

func (s *Semaphore) release(ctx context.Context, within time.Duration) error {
	h := s.lock.gate.take()
	if h == nil {
		return s.lock.server.WrapError(names[Permit].unlocks, errUnlocked[Permit])
	}
	return h.unlock(ctx, within)
}
