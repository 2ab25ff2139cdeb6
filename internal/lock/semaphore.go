package lock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A Semaphore is a Lock that this process may have several times, by a grant each: a permit.
// Its goroutines wait in one line, for one request to Redis at a time. That takes the process's
// place in the queue, as for any Lock.
//
// Init makes it usable. It must not be copied after that. Its methods may be called
// concurrently.
type Semaphore struct {
	lock Lock

	mu   sync.Mutex // guards the following
	held []*Hold    // of calls that leave the release to their callers, the oldest first
}

// Init makes s the semaphore named key, of which limit permits may be held at once. It panics if
// an argument cannot be used.
func (s *Semaphore) Init(
	client redis.UniversalClient, key string, limit int, ttl time.Duration, o Options,
) {
	checkLimit(key, limit)
	for _, option := range []struct {
		given        bool
		name, advice string
	}{
		{o.MinHold > 0, "WithMinHold", "a permit is free when it is released"},
		{o.Retention > 0, "WithRetention", "a permit that nobody uses goes back at once"},
		{o.Persistent, "QuorumPersistent", "one server keeps it"},
	} {
		if option.given {
			panic(fmt.Sprintf("warlock: %s for the semaphore %s: leave the option out: %s",
				option.name, protocol.Quote(key), option.advice))
		}
	}
	o.ForMany(ttl)
	s.lock.limit = limit
	s.lock.Init(client, key, ttl, o)
}

func checkLimit(key string, limit int) {
	if limit < 1 {
		panic(fmt.Sprintf("warlock: the semaphore %s has %d permits: at least 1 is needed",
			protocol.Quote(key), limit))
	}
}

// SetLimit changes how many permits there are for the requests of this process. What is held
// stays held.
func (s *Semaphore) SetLimit(limit int) {
	l := &s.lock
	l.check()
	checkLimit(l.server.Key(), limit)
	l.happens(func(do []order) []order {
		if c := l.claim; c != nil { // a request in flight has the old limit
			c.called = true
		}
		return l.setLimit(limit, do)
	})
}

// Acquire waits until ctx ends, or until the tries are used up.
func (s *Semaphore) Acquire(ctx context.Context) error {
	h, err := s.lock.acquire(ctx, Permit)
	s.keep(h)
	return err
}

// TryAcquire tries once, and logs an error.
func (s *Semaphore) TryAcquire() bool {
	acquired, err := s.TryAcquireContext(context.Background())
	if err != nil {
		s.lock.warn("warlock: TryAcquire failed", err)
	}
	return acquired
}

// TryAcquireContext tries once.
func (s *Semaphore) TryAcquireContext(ctx context.Context) (bool, error) {
	h, err := s.lock.try(ctx, Permit)
	s.keep(h)
	return h != nil, err
}

// Do acquires a permit, runs fn, and releases it.
func (s *Semaphore) Do(ctx context.Context, fn func(context.Context) error) error {
	return s.lock.Do(ctx, Permit, fn)
}

// TryDo is Do with one try. It reports whether fn ran.
func (s *Semaphore) TryDo(ctx context.Context, fn func(context.Context) error) (bool, error) {
	return s.lock.TryDo(ctx, Permit, fn)
}

// Release panics if there is no permit to release, and logs any other error.
func (s *Semaphore) Release() {
	switch err := s.release(context.Background(), patience); {
	case errors.Is(err, ErrNotHeld):
		panic(err)
	case err != nil:
		s.lock.warn("warlock: Release failed", err)
	}
}

// ReleaseContext releases one permit.
func (s *Semaphore) ReleaseContext(ctx context.Context) error {
	s.lock.check()
	return s.release(ctx, s.lock.answerTime())
}

func (s *Semaphore) release(ctx context.Context, within time.Duration) error {
	s.lock.check()
	h := s.take()
	if h == nil {
		return s.lock.server.Explain(names[Permit].unlocks, errUnlocked[Permit])
	}
	return s.lock.unlockHold(ctx, h, Permit, within)
}

// keep notes that a caller has the permit h, if it has one. Any of them may release it.
func (s *Semaphore) keep(h *Hold) {
	if h == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = append(s.held, h)
}

// take returns the permit that a caller releases, or nil: one whose lease was lost, if there is
// one, and else the oldest. So the callers that go on have the leases that last longest.
func (s *Semaphore) take() *Hold {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.held) == 0 {
		return nil
	}
	i := max(0, slices.IndexFunc(s.held, func(h *Hold) bool { return h.grant.lease.Err() != nil }))
	h := s.held[i]
	s.held = slices.Delete(s.held, i, i+1)
	return h
}
