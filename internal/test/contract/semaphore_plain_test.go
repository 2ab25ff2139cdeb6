package contract_test

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// The rows and the column of the Semaphore in the matrix of plain use. It has 2 permits.
func init() {
	newerLocks = func(client redis.UniversalClient, key string, opts ...warlock.Option) any {
		return sync.OnceValue(func() *warlock.Semaphore { // some rows have options that it refuses
			return warlock.NewSemaphore(client, key, 2, locktest.Long, opts...)
		})
	}
	plainCalls = slices.Concat(plainCalls, semaphoreCalls)
	plainStates = append(plainStates, plainState{"permits held", func(t *testing.T, c *plainCell) func() {
		other := semaphoreOf(c.process())
		for range 2 {
			if err := other.Acquire(locktest.Within(t)); err != nil {
				t.Fatal(err)
			}
		}
		return func() { other.Release(); other.Release() }
	}})
}

func semaphoreOf(p plainLocks) *warlock.Semaphore { return p.newer.(func() *warlock.Semaphore)() }

var semaphoreCalls = []plainCall{
	{name: "Acquire", wait: enough, call: acquire},
	{name: "Acquire, short", wait: tooShort, call: acquire},
	{name: "TryAcquire", call: func(_ context.Context, p plainLocks, use func()) error {
		if s := semaphoreOf(p); s.TryAcquire() {
			use()
			s.Release()
		}
		return nil
	}},
	{name: "TryAcquireContext", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
		s := semaphoreOf(p)
		acquired, err := s.TryAcquireContext(ctx)
		if acquired {
			use()
			return s.ReleaseContext(ctx)
		}
		return err
	}},
	{name: "Semaphore.Do", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
		return semaphoreOf(p).Do(ctx, func(context.Context) error { use(); return nil })
	}},
	{name: "Semaphore.TryDo", wait: enough, call: func(ctx context.Context, p plainLocks, use func()) error {
		_, err := semaphoreOf(p).TryDo(ctx, func(context.Context) error { use(); return nil })
		return err
	}},
}

func acquire(ctx context.Context, p plainLocks, use func()) error {
	s := semaphoreOf(p)
	if err := s.Acquire(ctx); err != nil {
		return err
	}
	use()
	return s.ReleaseContext(ctx)
}
