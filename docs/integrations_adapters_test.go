package docs_test

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"sync"

	"github.com/caddyserver/certmagic"
	"github.com/go-co-op/gocron/v2"
	"github.com/golang-migrate/migrate/v4"
	"github.com/golang-migrate/migrate/v4/database"
	"github.com/tus/tusd/v2/pkg/handler"

	"github.com/warlock-go/warlock"
)

// What follows is taken from integrations.md: go test -run Shown . -take

// A jobLocker lets one machine run a job.
type jobLocker struct{ locks *warlock.Keyed }

func (l jobLocker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	ok, err := l.locks.TryLockContext(ctx, job)
	if err == nil && !ok {
		err = errors.New("another machine runs " + job)
	}
	return jobLock{l.locks, job}, err
}

type jobLock struct {
	locks *warlock.Keyed
	job   string
}

func (l jobLock) Unlock(ctx context.Context) error { return l.locks.UnlockContext(ctx, l.job) }

// A jobElector lets the process that holds mu run all jobs.
type jobElector struct {
	mu   *warlock.Mutex
	asks sync.Mutex
}

func (e *jobElector) IsLeader(ctx context.Context) error {
	e.asks.Lock()
	defer e.asks.Unlock()
	if lease := e.mu.Lease(); lease != nil {
		if lease.Context().Err() == nil {
			return nil
		}
		e.mu.Unlock() // it was lost
	}
	ok, err := e.mu.TryLockContext(ctx)
	if err == nil && !ok {
		err = errors.New("another process leads")
	}
	return err
}

// once returns a job that one machine runs at each tick.
func once(mu *warlock.Mutex, job func(context.Context) error) func() {
	return func() {
		if _, err := mu.TryDo(context.Background(), job); err != nil {
			log.Println("a job has failed:", err)
		}
	}
}

// A lockedStorage is a Storage whose locks are in Redis.
type lockedStorage struct {
	certmagic.Storage
	locks *warlock.Keyed
}

func (s lockedStorage) Lock(ctx context.Context, name string) error {
	return s.locks.LockContext(ctx, name)
}

func (s lockedStorage) TryLock(ctx context.Context, name string) (bool, error) {
	return s.locks.TryLockContext(ctx, name)
}

func (s lockedStorage) Unlock(ctx context.Context, name string) error {
	return s.locks.UnlockContext(ctx, name)
}

// A migrationLock lets one process at a time migrate a database.
type migrationLock struct{ mu *warlock.Mutex }

func (l migrationLock) Lock(ctx context.Context, _ *sql.DB) error {
	return l.mu.LockContext(ctx)
}

func (l migrationLock) Unlock(ctx context.Context, _ *sql.DB) error {
	return l.mu.UnlockContext(ctx)
}

// A lockedDriver is a driver of a database whose lock is in Redis.
type lockedDriver struct {
	database.Driver
	mu *warlock.Mutex
}

// Lock gives up before migrate does: after that, nobody would unlock.
func (d lockedDriver) Lock() error {
	ctx, cancel := context.WithTimeout(context.Background(), migrate.DefaultLockTimeout*2/3)
	defer cancel()
	return d.mu.LockContext(ctx)
}

func (d lockedDriver) Unlock() error { return d.mu.UnlockContext(context.Background()) }

// An uploadLocker lets one request at a time use an upload, on all servers.
type uploadLocker struct{ locks *warlock.Keyed }

func (l uploadLocker) NewLock(id string) (handler.Lock, error) {
	return uploadLock{l.locks, id}, nil
}

type uploadLock struct {
	locks *warlock.Keyed
	id    string
}

// Lock has requestUnlock called when another request waits, or when the lease is lost.
func (l uploadLock) Lock(ctx context.Context, requestUnlock func()) error {
	err := l.locks.LockContext(ctx, l.id)
	if err != nil && ctx.Err() != nil {
		return handler.ErrLockTimeout
	}
	if err != nil {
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

func (l uploadLock) Unlock() error { return l.locks.UnlockContext(context.Background(), l.id) }
