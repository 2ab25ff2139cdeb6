package contract_test

import (
	"context"
	"testing"

	"github.com/warlock-go/warlock/internal/test/locktest"
)

func holdPermits(t *testing.T, c *plainCell) (end func()) {
	other := c.process().semaphore()
	for range plainPermits {
		if err := other.Acquire(locktest.Context(t)); err != nil {
			t.Fatal(err)
		}
	}
	return func() { other.Release(); other.Release() }
}

var semaphoreCalls = []plainCall{
	{name: "Acquire", wait: enough, call: acquire},
	{name: "Acquire, short", wait: tooShort, call: acquire},
	{name: "TryAcquire", call: func(_ context.Context, p plainLocks, use func()) error {
		if s := p.semaphore(); s.TryAcquire() {
			use()
			s.Release()
		}
		return nil
	}},
	{name: "TryAcquireContext", wait: enough, call: func(
		ctx context.Context, p plainLocks, use func(),
	) error {
		s := p.semaphore()
		acquired, err := s.TryAcquireContext(ctx)
		if acquired {
			use()
			return s.ReleaseContext(ctx)
		}
		return err
	}},
	{name: "Semaphore.Do", wait: enough, call: func(
		ctx context.Context, p plainLocks, use func(),
	) error {
		return p.semaphore().Do(ctx, func(context.Context) error { use(); return nil })
	}},
	{name: "Semaphore.TryDo", wait: enough, call: func(
		ctx context.Context, p plainLocks, use func(),
	) error {
		_, err := p.semaphore().TryDo(ctx, func(context.Context) error { use(); return nil })
		return err
	}},
}

func acquire(ctx context.Context, p plainLocks, use func()) error {
	s := p.semaphore()
	if err := s.Acquire(ctx); err != nil {
		return err
	}
	use()
	return s.ReleaseContext(ctx)
}
