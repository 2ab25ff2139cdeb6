package contract_test

import (
	"context"
	"slices"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// doCalls returns the matrix rows for the functions Do and TryDo in one mode.
func doCalls(name string, mode ...warlock.Option) []plainCall {
	do := func(ctx context.Context, p plainLocks, use func()) error {
		return warlock.Do(ctx, p.client, p.key, locktest.LongTTL,
			func(context.Context) error { use(); return nil }, slices.Concat(p.opts, mode)...)
	}
	try := func(ctx context.Context, p plainLocks, use func()) error {
		_, err := warlock.TryDo(ctx, p.client, p.key, locktest.LongTTL,
			func(context.Context) error { use(); return nil }, slices.Concat(p.opts, mode)...)
		return err
	}
	return []plainCall{
		{name: name, wait: enough, call: do},
		{name: name + ", short", wait: tooShort, call: do},
		{name: "Try" + name, wait: enough, call: try},
	}
}
