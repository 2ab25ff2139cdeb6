package warlock_test

import (
	"context"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// BenchmarkObserver measures a lock that stays with its process, without an Observer
// and with an Observer that does nothing. Such a lock asks Redis nothing, so the time
// is the library's own.
func BenchmarkObserver(b *testing.B) {
	for name, opts := range map[string][]warlock.Option{
		"none": nil, "one": {warlock.WithObserver(ignores{})},
	} {
		b.Run(name, func(b *testing.B) {
			m := locktest.RetainedMutex(b, redistest.StartNamed(b), opts...)
			lock, unlock := m.Lock, m.Unlock
			b.ReportAllocs()
			for b.Loop() {
				lock()
				unlock()
			}
		})
	}
}

type ignores struct{}

func (ignores) Observe(context.Context, warlock.Event) {}
