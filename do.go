package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// Do locks key, calls fn, and unlocks key. It waits as [Acquire] does, and
// otherwise behaves like [Mutex.Do].
//
//	err := warlock.Do(ctx, client, "lock:invoice:42", 10*time.Second, pay)
//
// Prefer a [Mutex] or a [Keyed], unless the ttl or the options differ from call to
// call. Calls of this function exclude each other only while the lease lasts, even
// within a process, so they cannot guard memory.
func Do(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration,
	fn func(context.Context) error, opts ...Option,
) error {
	o, err := applyOptions(opts)
	if err != nil {
		return err
	}
	return lock.Do(ctx, client, key, ttl, o, fn)
}

// TryDo is like [Do] but makes a single attempt, as [TryAcquire] does, and reports
// whether fn ran. It returns false and a nil error if the lock is busy.
func TryDo(
	ctx context.Context, client redis.UniversalClient, key string, ttl time.Duration,
	fn func(context.Context) error, opts ...Option,
) (ran bool, err error) {
	o, err := applyOptions(opts)
	if err != nil {
		return false, err
	}
	return lock.TryDo(ctx, client, key, ttl, o, fn)
}
