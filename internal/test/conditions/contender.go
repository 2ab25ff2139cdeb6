package conditions

import (
	"context"
	"errors"
	"log/slog"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// A Contender returns the locks of one process. It returns nil if it cannot run load.
type Contender func(client *redis.Client, load Load, log *slog.Logger) Locks

// Locks are a library's locks on one client.
type Locks interface {
	// Do calls work under the lock for id, unless that fails.
	Do(ctx context.Context, id string, work func())

	// Hold locks id, and renews it until release is called. That reports whether the lock was lost.
	Hold(id string) (release func() (lost bool), err error)
}

// Warlock is the Contender for the library that this package is built with. It uses only what every
// release in the table has.
func Warlock(client *redis.Client, load Load, log *slog.Logger) Locks {
	opts := []warlock.Option{warlock.WithLogger(log)}
	if load.Replicas > 0 {
		opts = append(opts, warlock.WithReplicas(load.Replicas))
	}
	keyed := warlock.NewKeyed(client, keyPrefix, load.TTL, opts...)
	return &warlocks{client: client, load: load, opts: opts, keyed: keyed}
}

const keyPrefix = "lock:"

type warlocks struct {
	client *redis.Client
	load   Load
	opts   []warlock.Option
	keyed  *warlock.Keyed
}

func (w *warlocks) Do(ctx context.Context, id string, work func()) {
	switch w.load.Way {
	case Keyed:
		if w.keyed.LockContext(ctx, id) == nil {
			defer w.keyed.Unlock(id)
			work()
		}
	case Try:
		if locked, _ := w.keyed.TryLockContext(ctx, id); locked {
			defer w.keyed.Unlock(id)
			work()
		}
	case Mutex:
		m := warlock.NewMutex(w.client, keyPrefix+id, w.load.TTL, w.opts...)
		if m.LockContext(ctx) == nil {
			defer m.Unlock()
			work()
		}
	case Do:
		_ = warlock.Do(ctx, w.client, keyPrefix+id, w.load.TTL, func(context.Context) error {
			work()
			return nil
		}, w.opts...)
	}
}

func (w *warlocks) Hold(id string) (release func() (lost bool), err error) {
	ctx := context.Background()
	l, err := warlock.Acquire(ctx, w.client, keyPrefix+id, w.load.TTL, w.opts...)
	return func() bool { return errors.Is(l.Release(ctx), warlock.ErrLeaseLost) }, err
}
