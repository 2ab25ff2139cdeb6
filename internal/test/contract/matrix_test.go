package contract_test

import (
	"context"

	"github.com/warlock-go/warlock"
)

// These rows of the plain-use matrix have calls that the last release lacks.
func init() {
	using := func(use func()) func(context.Context) error {
		return func(context.Context) error { use(); return nil }
	}
	type call = func(ctx context.Context, p plainLocks, use func()) error
	add := func(name string, c call) {
		plainCalls = append(plainCalls, plainCall{name: name, wait: enough, call: c})
	}
	add("WithMaxWait.Do", func(ctx context.Context, p plainLocks, use func()) error {
		return p.keyed.WithMaxWait(tooShort).Do(ctx, p.id, using(use))
	})
	add("WithMaxWait.TryDo", func(ctx context.Context, p plainLocks, use func()) error {
		_, err := p.keyed.WithMaxWait(tooShort).TryDo(ctx, p.id, using(use))
		return err
	})
	add("WithMaxWait.Acquire", func(ctx context.Context, p plainLocks, use func()) error {
		if err := p.semaphore().WithMaxWait(tooShort).Acquire(ctx); err != nil {
			return err
		}
		use()
		return p.semaphore().ReleaseContext(ctx)
	})
	add("Try by WithMaxWait.DoAll", func(ctx context.Context, p plainLocks, use func()) error {
		return p.keyed.WithMaxWait(0).DoAll(ctx, []string{p.id}, using(use))
	})
	add("WhileHeld", func(ctx context.Context, p plainLocks, use func()) error {
		ctx, shutDown := context.WithCancel(ctx)
		defer shutDown()
		return p.keyed.Do(ctx, p.id, func(ctx context.Context) error {
			shutDown()
			use()
			return warlock.WhileHeld(ctx).Err()
		})
	})
}
