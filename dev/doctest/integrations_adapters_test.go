package doctest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/caddyserver/certmagic"
	"github.com/go-co-op/gocron/v2"
	"github.com/tus/tusd/v2/pkg/handler"

	"github.com/warlock-go/warlock"
)

// What follows is copied from integrations.md: go test -run Shown . -take

// once returns a job that one machine runs at each tick.
func once(mu *warlock.Mutex, job func(context.Context) error) func() {
	return func() {
		if ran, err := mu.TryDo(context.Background(), job); err != nil {
			slog.Error("job failed", "started", ran, "error", err)
		}
	}
}

// A jobLocker lets one machine run a job.
type jobLocker struct{ locks *warlock.Keyed }

func (l jobLocker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	ok, err := l.locks.TryLockContext(ctx, job)
	if err != nil {
		slog.Error("job skipped", "error", err)
	} else if !ok {
		err = warlock.ErrNotAcquired
	}
	return jobLock{l.locks, job}, err
}

type jobLock struct {
	locks *warlock.Keyed
	job   string
}

func (l jobLock) Unlock(context.Context) error {
	l.locks.Unlock(l.job) // logs its error
	return nil
}

// A jobElector lets the process that holds leader run all jobs.
type jobElector struct {
	leader *warlock.Mutex
	mu     sync.Mutex // jobs call IsLeader concurrently
}

func (e *jobElector) IsLeader(ctx context.Context) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if lease := e.leader.Lease(); lease != nil {
		if lease.Context().Err() == nil {
			return nil
		}
		e.leader.Unlock() // the lease was lost
	}
	ok, err := e.leader.TryLockContext(ctx)
	if err != nil {
		slog.Error("job skipped", "error", err)
	} else if !ok {
		err = warlock.ErrNotAcquired
	}
	return err
}

// A lockedStorage is a Storage whose locks are in Redis.
type lockedStorage struct {
	certmagic.Storage
	locks *warlock.Keyed
}

// String keeps certmagic from logging the storage's fields, such as a password.
func (s lockedStorage) String() string { return fmt.Sprintf("%T", s.Storage) }

func (s lockedStorage) Lock(ctx context.Context, name string) error {
	return s.locks.LockContext(ctx, name)
}

func (s lockedStorage) TryLock(ctx context.Context, name string) (bool, error) {
	return s.locks.TryLockContext(ctx, name)
}

func (s lockedStorage) Unlock(ctx context.Context, name string) error {
	return s.locks.UnlockContext(ctx, name)
}

// An uploadLocker lets one request at a time use an upload, on all servers.
type uploadLocker struct{ locks *warlock.Keyed }

func (l uploadLocker) NewLock(id string) (handler.Lock, error) {
	return uploadLock{l.locks, id}, nil
}

type uploadLock struct {
	locks *warlock.Keyed
	id    string
}

// Lock arranges to call requestUnlock when another request waits or the lease is lost.
func (l uploadLock) Lock(ctx context.Context, requestUnlock func()) error {
	switch err := l.locks.LockContext(ctx, l.id); {
	case errors.Is(err, warlock.ErrBadKey):
		return handler.ErrNotFound
	case err != nil && ctx.Err() != nil:
		return handler.ErrLockTimeout
	case err != nil:
		return err
	}
	lease := l.locks.Lease(l.id)
	go func() {
		select {
		case <-lease.Wanted():
			requestUnlock()
		case <-lease.Context().Done():
			if errors.Is(context.Cause(lease.Context()), warlock.ErrLeaseLost) {
				requestUnlock()
			}
		}
	}()
	return nil
}

func (l uploadLock) Unlock() error {
	l.locks.Unlock(l.id) // logs its error, which tusd would drop
	return nil
}
