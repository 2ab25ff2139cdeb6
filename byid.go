package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/remote"
)

// Release releases the lock on key if id holds it, and returns [ErrNotHeld]
// otherwise. The lock passes to the first waiter, if any. Any process can call
// Release, with an ID from [Lease.ID] or the value that a client set with
// SET key id NX PX ttl. For a quorum lock, call it for each server.
//
// If the holder is still running, it finds its lease lost at the next renewal.
//
// Goroutines that share the holder's Mutex, RWMutex, Keyed or Semaphore still wait
// for it to unlock. See [WithMaxHold].
func Release(ctx context.Context, client redis.UniversalClient, key, id string) error {
	return remote.Release(ctx, client, key, id)
}

// Extend makes the lease on key last at least ttl from now if id holds it, and
// returns [ErrNotHeld] otherwise. It never shortens a lease, because the holder
// would not know. Any process can call Extend. For a quorum lock, call it for
// each server.
func Extend(
	ctx context.Context, client redis.UniversalClient, key, id string, ttl time.Duration,
) error {
	return remote.Extend(ctx, client, key, id, ttl)
}
