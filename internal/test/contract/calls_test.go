package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TryDo runs its function under the lock, or reports that it did not run it.
func TestTryDo(t *testing.T) {
	eachWriter(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f, other := newLocker(s.Client(), locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		failed := errors.New("the invoice is paid")
		work := func(ctx context.Context) error {
			if warlock.LeaseFrom(ctx) == nil || !holds(s, f) {
				t.Error("the function runs without the lock")
			}
			return failed
		}
		if ran, err := f.TryDo(locktest.Context(t), work); !ran || err != failed {
			t.Errorf("free lock: %v, %v, want true and the function's error", ran, err)
		}
		f.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
		locktest.Lock(t, other)
		if ran, err := f.TryDo(locktest.Context(t),
			func(context.Context) error { panic("it runs") }); ran || err != nil {
			t.Errorf("busy lock: %v, %v, want false and no error", ran, err)
		}
		locktest.Unlock(t, other)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if ran, err := f.TryDo(ended, nil); ran || !errors.Is(err, context.Canceled) {
			t.Errorf("with a canceled context: %v, %v", ran, err)
		}
		f.AssertUnused(t)
		locktest.AssertOnlyFences(t, s)
	})
}

// LeaseFrom returns the lease of the innermost Do, or nil outside one. The
// methods of a nil Lease panic with a clear message.
func TestLeaseFrom(t *testing.T) {
	if l := warlock.LeaseFrom(t.Context()); l != nil {
		t.Errorf("a context without a lease has %v", l)
	}
	for name, call := range map[string]func(l *warlock.Lease){
		"ID": func(l *warlock.Lease) { l.ID() }, "Fence": func(l *warlock.Lease) { l.Fence() },
		"Context":  func(l *warlock.Lease) { l.Context() },
		"Deadline": func(l *warlock.Lease) { l.Deadline() },
		"Extend":   func(l *warlock.Lease) { _ = l.Extend(t.Context(), locktest.LongTTL) },
	} {
		if text := locktest.PanicText(func() { call(nil) }); !strings.Contains(text,
			"warlock: nil *Lease") {
			t.Errorf("%s of a nil Lease panics with %q", name, text)
		}
	}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, locktest.LongTTL)
		err := k.Do(locktest.Context(t), "1", func(ctx context.Context) error {
			outer := warlock.LeaseFrom(ctx)
			return k.Do(ctx, "2", func(ctx context.Context) error {
				if inner := warlock.LeaseFrom(ctx); inner == outer || inner != k.Lease("2") {
					t.Error("the inner context does not carry the inner lease")
				}
				return nil
			})
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// Canceling calls whose requests are still queued logs no Redis failure.
func TestCanceledCallsAreNotLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, log := s.Client(), new(redistest.Log)
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, warlock.WithLogger(log.Logger()))
		k.Lock("0") // so that the client's last command succeeded
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(100 * time.Millisecond) }))
		ctx, cancel := context.WithCancel(t.Context())
		var calls sync.WaitGroup
		for id := range 20 { // more than are sent at once
			calls.Go(func() {
				if k.LockContext(ctx, fmt.Sprint(id+1)) == nil {
					k.Unlock(fmt.Sprint(id + 1))
				}
			})
		}
		synctest.Wait()
		cancel()
		calls.Wait()
		k.Unlock("0")
		if text := log.String(); text != "" {
			t.Errorf("unexpected log output: %s", text)
		}
	})
}

// If the context ends just as a retry is due, the error still has the last result.
func TestContextEndsBetweenAttempts(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const pause = 100 * time.Millisecond
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		readOnly := s.Client()
		readOnly.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if t.Context().Err() != nil { // the retries of releases end with the client
					return next(ctx, cmd)
				}
				return errors.New("READONLY You can't write against a read only replica.")
			},
		})
		for range 20 { // the order of the two events is random
			for client, want := range map[*redis.Client]string{s.Client(): "held by", readOnly: "READONLY"} {
				m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetry(5, pause))
				ctx, cancel := context.WithTimeout(t.Context(), pause)
				if err := m.LockContext(ctx); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("LockContext returns %v, want %q in it", err, want)
				}
				cancel()
			}
		}
	})
}
