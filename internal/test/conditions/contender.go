package conditions

import (
	"context"
	"errors"
	"log/slog"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// A Contender returns the locks of one process, which has a client for each server.
type Contender func(clients []redis.UniversalClient, load Load, log *slog.Logger) Locks

// Locks are a library's locks in one process.
type Locks interface {
	// Do calls work under the lock for id, unless that fails.
	Do(ctx context.Context, id string, work func())

	// Hold locks id, and renews it until release is called. That reports whether the lock was lost.
	Hold(id string) (release func() (lost bool), err error)
}

// Warlock is the Contender for the library that this package is built with.
func Warlock(clients []redis.UniversalClient, load Load, log *slog.Logger) Locks {
	w := &warlocks{client: clients[0], load: load, opts: []warlock.Option{warlock.WithLogger(log)}}
	if load.Replicas > 0 {
		w.opts = append(w.opts, warlock.WithReplicas(load.Replicas))
	}
	if len(clients) > 1 {
		w.keyed = warlock.NewQuorumKeyed(clients, keyPrefix, load.TTL, w.opts...)
	} else {
		w.keyed = warlock.NewKeyed(w.client, keyPrefix, load.TTL, w.opts...)
	}
	return w
}

const keyPrefix = "lock:"

type warlocks struct {
	client redis.UniversalClient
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
	release = func() bool { return errors.Is(w.keyed.UnlockContext(ctx, id), warlock.ErrLeaseLost) }
	return release, w.keyed.LockContext(ctx, id)
}
