package warlock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
)

// Do locks key, calls fn, and unlocks key, even if fn panics.
//
//	err := warlock.Do(ctx, client, "lock:invoice:42", 10*time.Second, pay)
//
// The context passed to fn has the values and the deadline of ctx. It is canceled
// when ctx is done, when the lease is lost, and when fn returns. Use [LeaseFrom] to
// get the lease from it.
//
// Prefer [Mutex.Do] or [Keyed.Do], unless the ttl or the options differ from call
// to call, you need [WithLimit], or you must get past a stuck goroutine (see
// [WithMaxHold]). Calls of this function exclude each other only while the lease
// lasts, even within a process, so they cannot guard memory.
//
// Do waits for the lock as [Acquire] does, in the same queue and with the same
// options, and does not panic on invalid arguments either. It returns errors as
// [Mutex.Do] does.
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
