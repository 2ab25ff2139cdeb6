// Package user is a user's package that is given locks, and has no Redis client of its own.
package user

import (
	"context"

	"github.com/warlock-go/warlock"
)

// A Service has one of each type that a program passes around.
type Service struct {
	Mutex     *warlock.Mutex
	RWMutex   *warlock.RWMutex
	Keyed     *warlock.Keyed
	Semaphore *warlock.Semaphore
	Lock      *warlock.Lock
	Options   []warlock.Option
}

// Use calls methods, which the compiler may inline.
func (s *Service) Use(ctx context.Context, fn func(context.Context) error) []error {
	s.Mutex.Lock()
	defer s.Mutex.Unlock()
	s.RWMutex.RLock()
	defer s.RWMutex.RUnlock()
	s.Options = append(s.Options, warlock.WithoutRenewal())
	return []error{
		s.Keyed.Do(ctx, "id", fn), s.Semaphore.Do(ctx, fn),
		s.Mutex.Lease().Extend(ctx, 0), s.Lock.Release(ctx),
	}
}
