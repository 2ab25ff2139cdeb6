package contract_test

import (
	"context"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

type acquireFunc func(
	context.Context, redis.UniversalClient, string, time.Duration, ...warlock.Option,
) (*warlock.Lock, error)

// acquireCalls returns the matrix rows for one mode. The mode option is kept
// out of plainCall.opts, because those are also passed to constructors.
func acquireCalls(name string, mode ...warlock.Option) []plainCall {
	with := func(acquire acquireFunc) func(context.Context, plainLocks, func()) error {
		return func(ctx context.Context, p plainLocks, use func()) error {
			opts := slices.Concat(p.opts, mode)
			lock, err := acquire(ctx, p.client, p.key, locktest.LongTTL, opts...)
			if err != nil {
				return err
			}
			use()
			return lock.Release(ctx)
		}
	}
	return []plainCall{
		{name: name, wait: enough, call: with(warlock.Acquire)},
		{name: name + ", short", wait: tooShort, call: with(warlock.Acquire)},
		{name: "Try" + name, wait: enough, call: with(warlock.TryAcquire)},
	}
}
