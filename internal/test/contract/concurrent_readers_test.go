package contract_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests cover a reader that arrives while its process already holds a
// read lease. It must first check Redis for waiting writers.

// RDo reports a lost lease even if another reader's RUnlock reported it first.
func TestRDoReportsLossSeenByAnotherReader(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.LongTTL)
		err := rw.RDo(t.Context(), func(ctx context.Context) error {
			s.Do("DEL", locktest.Key, locktest.Readers)
			err := warlock.LeaseFrom(ctx).Extend(t.Context(), locktest.LongTTL)
			if !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("Extend: %v", err)
			}
			locktest.RLock(t, rw)
			if err := rw.RUnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("RUnlock: %v", err)
			}
			return nil
		})
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("RDo: %v, want ErrLeaseLost", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// A reader with a limited lease never unlocks. A writer in another process gets the
// lock when that lease ends, even if a later reader waits behind the writer.
func TestLaterReadersDoNotProlongStuckReader(t *testing.T) {
	const ttl = 10 * time.Second
	for name, c := range map[string]struct {
		option warlock.Option
		within time.Duration
	}{
		"WithoutRenewal": {warlock.WithoutRenewal(), ttl},
		"WithMaxHold":    {warlock.WithMaxHold(ttl), 2 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				rw, writer := locktest.NewRW(s, ttl, c.option), locktest.NewMutex(s, ttl)
				locktest.RLock(t, rw)
				time.Sleep(time.Second) // so the next reader must check for writers
				writing, reading := locktest.Begin(t, writer.LockContext), locktest.Begin(t, rw.RLockContext)
				writing.SucceedsAfter(ttl-time.Second, c.within-time.Second+time.Millisecond)
				writer.Unlock()
				reading.Succeeds()
			})
		})
	}
}

// A permanent error or a hook's panic ends RLockContext at once.
func TestPermanentErrorForSecondReader(t *testing.T) {
	for name, inject := range map[string]func(client *redis.Client, hook *locktest.BrokenHook){
		"the client is closed": func(client *redis.Client, _ *locktest.BrokenHook) { _ = client.Close() },
		"a hook panics": func(_ *redis.Client, hook *locktest.BrokenHook) {
			always := func() { panic(locktest.ErrHookPanic) } // the subscriber may hit it first
			hook.Before.Store(&always)
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				client, hook := s.Client(), new(locktest.BrokenHook)
				client.AddHook(hook.Hook())
				// Without renewal, every reader sends a request.
				rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithoutRenewal())
				rw.RLock()
				inject(client, hook)
				var err error
				v := locktest.PanicValue(func() { err = rw.RLockContext(locktest.Context(t)) })
				hook.Reset()
				if v == nil && (err == nil || errors.Is(err, context.DeadlineExceeded)) {
					t.Errorf("RLockContext: %v", err)
				}
			})
		})
	}
}

// A second reader's request hangs on a dead connection. When the first reader
// unlocks, a new request acquires the lock for the second at once, and the lock
// is free as soon as that reader unlocks.
func TestSecondReaderGetsNoReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, sent, never := s.Client(), make(chan struct{}), make(chan struct{})
		var hung atomic.Bool
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if redistest.IsRenewal(script) && !hung.Swap(true) {
				close(sent)
				<-never
			}
		}))
		defer close(never)
		rw, other := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL),
			locktest.NewMutex(s, locktest.LongTTL)
		rw.RLock()
		time.Sleep(time.Second) // so the next reader must check for writers
		read := locktest.Go(func() error { rw.RLock(); return nil })
		<-sent
		rw.RUnlock()
		s.WaitIdle()
		select {
		case <-read:
		default:
			t.Fatal("the reader is still waiting for the reply")
		}
		rw.RUnlock()
		if !other.TryLock() {
			t.Error("the lock is taken although nobody uses it")
		}
	})
}

// Readers whose check for writers gets no reply retry it and join the first reader.
func TestReadersRetryOnDeadConnection(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, never := s.Client(), make(chan struct{})
		var hung atomic.Bool
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if redistest.IsRenewal(script) && !hung.Swap(true) {
				<-never
			}
		}))
		defer close(never)
		rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
		rw.RLock()
		time.Sleep(time.Second) // so the next reader must check for writers
		began := time.Now()
		var readers sync.WaitGroup
		for range 3 {
			readers.Go(rw.RLock)
		}
		readers.Wait()
		if took := time.Since(began); took != resentAfter {
			t.Errorf("they waited for %v, want %v", took, resentAfter)
		}
		for range 4 {
			rw.RUnlock()
		}
	})
}

type observe func(e warlock.Event)

func (o observe) Observe(_ context.Context, e warlock.Event) { o(e) }

// rwAfterCanceledReader returns an RWMutex with one reader. A second reader was
// canceled after it had been admitted, but before it noticed.
func rwAfterCanceledReader(t *testing.T, s *redistest.Server,
	opts ...warlock.Option) *warlock.RWMutex {
	t.Helper()
	for { // a select picks the admission or the cancellation at random
		var wait func()
		rw := locktest.NewRW(s, locktest.LongTTL, append(opts,
			warlock.WithObserver(observe(func(e warlock.Event) {
				if e.Kind == warlock.EventWaiting {
					wait()
				}
			})))...)
		locktest.RLock(t, rw)
		time.Sleep(time.Second) // so the next reader must check for writers
		writes, cancelWriter := context.WithCancel(t.Context())
		written := locktest.Go(func() error {
			return locktest.NewMutex(s, locktest.LongTTL).LockContext(writes)
		})
		s.WaitIdle()
		ctx, cancel := context.WithCancel(t.Context())
		wait = func() {
			cancelWriter()
			<-written
			time.Sleep(time.Second) // the reader is admitted but has not noticed
			cancel()
		}
		if err := rw.RLockContext(ctx); err != nil {
			s.WaitIdle()
			return rw
		}
		locktest.RUnlock(t, rw)
		locktest.RUnlock(t, rw)
		time.Sleep(time.Hour) // the lock is free
	}
}

// EventReleased is sent when a reader unlocks, not when another reader is canceled.
func TestCanceledReaderSendsNoReleaseEvent(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		released := 0
		rw := rwAfterCanceledReader(t, s, warlock.WithObserver(observe(func(e warlock.Event) {
			switch e.Kind {
			case warlock.EventAcquired:
				released = 0
			case warlock.EventReleased:
				released++
			}
		})))
		if released != 0 {
			t.Error("got EventReleased while the reader holds the lock")
		}
		locktest.RUnlock(t, rw)
		if released != 1 {
			t.Errorf("got %d release events, want 1", released)
		}
	})
}

// WithMinHold still applies to a reader after another reader was canceled.
func TestMinHoldWithCanceledReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := rwAfterCanceledReader(t, s, warlock.WithMinHold(time.Minute))
		locktest.RUnlock(t, rw)
		if locktest.NewMutex(s, locktest.LongTTL).TryLock() {
			t.Error("the lock is free right after the unlock")
		}
	})
}
