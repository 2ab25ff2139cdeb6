package warlock_test

import (
	"context"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// BenchmarkObserver measures the overhead of a no-op Observer. The lock is
// retained and sends nothing to Redis, so all the time is spent in the library.
func BenchmarkObserver(b *testing.B) {
	for name, opts := range map[string][]warlock.Option{
		"none": nil, "one": {warlock.WithObserver(nopObserver{})},
	} {
		b.Run(name, func(b *testing.B) {
			m := locktest.RetainedMutex(b, redistest.StartIfConfigured(b), opts...)
			lock, unlock := m.Lock, m.Unlock
			b.ReportAllocs()
			for b.Loop() {
				lock()
				unlock()
			}
		})
	}
}

type nopObserver struct{}

func (nopObserver) Observe(context.Context, warlock.Event) {}

// BenchmarkRefusal measures tries of a lock that another client holds, or the same Mutex.
func BenchmarkRefusal(b *testing.B) {
	for name, try := range refusedTries(b) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				try()
			}
		})
	}
}
