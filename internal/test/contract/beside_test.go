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
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of a reader that comes while others of its process read. Redis is asked
// first whether a writer waits.

// RDo tells of the loss of its lease, also if RUnlock of another reader was told of it first.
func TestRDoAfterAnotherWasToldOfTheLoss(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.LongTTL)
		err := rw.RDo(t.Context(), func(ctx context.Context) error {
			s.Do("DEL", locktest.Key, locktest.Readers)
			if err := warlock.LeaseFrom(ctx).Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrLeaseLost) {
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

// A goroutine reads, and does not unlock. Its lease is limited. A writer of another process
// gets the lock when that lease has ended, also if a later reader waits behind the writer.
func TestLaterReadersLetAStuckReaderGo(t *testing.T) {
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
				time.Sleep(time.Second) // a later reader has to ask Redis
				writing, reading := locktest.Begin(t, writer.LockContext), locktest.Begin(t, rw.RLockContext)
				writing.SucceedsAfter(ttl-time.Second, c.within-time.Second+time.Millisecond)
				writer.Unlock()
				reading.Succeeds()
			})
		})
	}
}

// An error that no waiting can mend comes out of RLockContext at once, and so does a panic of a hook.
func TestFinalErrorsBesideAReader(t *testing.T) {
	for name, breaks := range map[string]func(client *redis.Client, hook *locktest.BrokenHook){
		"the client is closed": func(client *redis.Client, _ *locktest.BrokenHook) { _ = client.Close() },
		"a hook panics": func(_ *redis.Client, hook *locktest.BrokenHook) {
			always := func() { panic(locktest.ErrHookPanic) } // the mailbox may meet it first
			hook.Before.Store(&always)
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				client, hook := s.Client(), new(locktest.BrokenHook)
				client.AddHook(hook.Hook())
				rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithoutRenewal()) // each reader asks Redis
				rw.RLock()
				breaks(client, hook)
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

// The request of a reader that comes beside another is never answered: its connection
// has died. When the other one has unlocked, another request gets the lock for the
// reader, at once, and it holds the lock no longer than it wants.
func TestReaderWhoseRequestIsNeverAnswered(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, asked, never := s.Client(), make(chan struct{}), make(chan struct{})
		var hung atomic.Bool
		client.AddHook(redistest.Before(func(script redis.Cmder) {
			if redistest.IsRenewal(script) && !hung.Swap(true) {
				close(asked)
				<-never
			}
		}))
		defer close(never)
		rw, other := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		rw.RLock()
		time.Sleep(time.Second) // a later reader has to ask Redis
		read := locktest.Go(func() error { rw.RLock(); return nil })
		<-asked
		rw.RUnlock()
		s.WaitIdle()
		select {
		case <-read:
		default:
			t.Fatal("the reader waits for the answer")
		}
		rw.RUnlock()
		if !other.TryLock() {
			t.Error("the lock is taken although nobody uses it")
		}
	})
}

// Readers that wait for an answer which never comes ask again, and get in beside the
// first.
func TestReadersBesideADeadConnection(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, never := s.Client(), make(chan struct{})
		var hung atomic.Bool
		client.AddHook(redistest.Before(func(script redis.Cmder) {
			if redistest.IsRenewal(script) && !hung.Swap(true) {
				<-never
			}
		}))
		defer close(never)
		rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
		rw.RLock()
		time.Sleep(time.Second) // a later reader has to ask Redis
		began := time.Now()
		var readers sync.WaitGroup
		for range 3 {
			readers.Go(rw.RLock)
		}
		readers.Wait()
		if took := time.Since(began); took < time.Second || took > time.Second+backoff.Max {
			t.Errorf("they waited for %v, want a second and one pause", took)
		}
		for range 4 {
			rw.RUnlock()
		}
	})
}

type observe func(e warlock.Event)

func (o observe) Observe(_ context.Context, e warlock.Event) { o(e) }

// readsAlone returns an RWMutex under which one goroutine reads. Another one has given up at
// the instant at which it was let in.
func readsAlone(t *testing.T, s *redistest.Server, opts ...warlock.Option) *warlock.RWMutex {
	t.Helper()
	for { // which comes first for that goroutine is chance
		var wait func()
		rw := locktest.NewRW(s, locktest.LongTTL, append(opts, warlock.WithObserver(observe(func(e warlock.Event) {
			if e.Kind == warlock.EventWaiting {
				wait()
			}
		})))...)
		locktest.RLock(t, rw)
		time.Sleep(time.Second) // a later reader has to ask Redis
		writes, leave := context.WithCancel(t.Context())
		written := locktest.Go(func() error { return locktest.NewMutex(s, locktest.LongTTL).LockContext(writes) })
		s.WaitIdle()
		ctx, cancel := context.WithCancel(t.Context())
		wait = func() {
			leave()
			<-written
			time.Sleep(time.Second) // the reader is let in, and does not know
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

// Observers are told of the release of a reader when it unlocks, and not when another gives up.
func TestObserverOfAReaderThatGivesUp(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		released := 0
		rw := readsAlone(t, s, warlock.WithObserver(observe(func(e warlock.Event) {
			switch e.Kind {
			case warlock.EventAcquired:
				released = 0
			case warlock.EventReleased:
				released++
			}
		})))
		if released != 0 {
			t.Error("a reader is told of as released, and reads")
		}
		locktest.RUnlock(t, rw)
		if released != 1 {
			t.Errorf("%d readers are told of as released, want 1", released)
		}
	})
}

// WithMinHold holds for a reader although another has given up.
func TestMinHoldBesideAReaderThatGivesUp(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := readsAlone(t, s, warlock.WithMinHold(time.Minute))
		locktest.RUnlock(t, rw)
		if locktest.NewMutex(s, locktest.LongTTL).TryLock() {
			t.Error("the lock is free right after the unlock")
		}
	})
}
