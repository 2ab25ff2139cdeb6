package contract_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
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

// A later reader's unlock does not shorten a lease that the first reader has extended.
func TestUnlockOfALaterReaderLeavesAnExtendedLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = time.Second
		rw := locktest.NewRW(s, ttl, warlock.WithoutRenewal())
		first := locktest.RLock(t, rw)
		if err := first.Extend(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		readBehindWriterThatGivesUp(t, s, rw, 1)
		locktest.RUnlock(t, rw)
		time.Sleep(2 * ttl)
		wantTry(t, locktest.Lockers["Mutex"](s.Client(), ttl), false)
		if err := context.Cause(first.Context()); err != nil {
			t.Errorf("the first reader's lease ended: %v", err)
		}
		locktest.RUnlock(t, rw)
	})
}

// A process holds a read lease that Redis no longer has, and another of its readers
// is granted the lock. The process must keep the new lease, or a writer could get in.
func TestPromiseAFreshReadLeaseIsKept(t *testing.T) {
	for name, end := range map[string]func(t *testing.T, s *redistest.Server, id string){
		"released by its ID": func(t *testing.T, s *redistest.Server, id string) {
			if err := warlock.Release(t.Context(), s.Client(), locktest.Key, id); err != nil {
				t.Error(err)
			}
		},
		"deleted": func(t *testing.T, s *redistest.Server, _ string) { s.Do("DEL", locktest.Key) },
		"flushed": func(t *testing.T, s *redistest.Server, _ string) { s.Do("FLUSHALL") },
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				freshReadLease(t, s, func(id string) { end(t, s, id) })
			})
		})
	}
}

func freshReadLease(t *testing.T, s *redistest.Server, endShare func(id string)) {
	const pollLimit = 4 * time.Second
	clock := clockwork.NewFakeClock() // so that the writer notices first
	rw := locktest.NewRW(s, locktest.LongTTL, warlock.WithClock(clock))
	old, writer := locktest.RLock(t, rw), locktest.NewMutex(s, locktest.LongTTL)
	written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
	locktest.WaitQueued(t, s, 1)
	clock.Advance(lock.HandOffTime) // the next reader checks for writers
	read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
	redistest.Eventually(t, func() bool { return locktest.LocalWaiters(rw) == 1 }, "the reader waits")
	endShare(old.ID())
	if err := locktest.WaitWithin(t, pollLimit, written, "the writer has the lock"); err != nil {
		t.Fatal(err)
	}
	locktest.Unlock(t, writer)
	s.WaitIdle()
	clock.Advance(pollLimit)
	succeedsAtOnce(t, s, read, "the reader has the lock")
	if ok, err := writer.TryLockContext(t.Context()); ok || err != nil {
		t.Errorf("TryLockContext while read-locked: %v, %v", ok, err)
	}
	if rw.RLease() == old {
		t.Error("the reader still uses the lost lease")
	}
	for range 2 {
		if err := rw.RUnlockContext(t.Context()); err != nil && !errors.Is(err, warlock.ErrLeaseLost) {
			t.Error(err)
		}
	}
	locktest.AssertOnlyFences(t, s)
}

// A writer in another process queues before a reader has the reply to its
// request. No later reader in the reader's process may overtake the writer.
func TestWriterQueuesBeforeReaderReply(t *testing.T) {
	for name, c := range map[string]struct{ lost, subscribed bool }{
		"the reply is late":                       {subscribed: true},
		"the reply is lost":                       {lost: true, subscribed: true},
		"the reply is lost, without a subscriber": {lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				link := new(redistest.Link)
				client := link.Client(s)
				if c.subscribed {
					keepSubscribed(t, s, client)
				}
				stop, rw, writer := newScriptPause(client),
					warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL),
					locktest.NewMutex(s, locktest.LongTTL)
				locktest.LockOnce(t, writer) // loads the scripts
				learnPrefix(t, client)
				if c.lost {
					link.FailNext(1, redistest.Disconnected)
				}
				stop.armed.Store(true)
				read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the reply to the reader is delayed")
				written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
				s.WaitIdle()
				close(stop.resume)
				const firstPoll = 4 * time.Millisecond
				if err := locktest.WaitWithin(t, firstPoll, read, "the reader has the lock"); err != nil {
					t.Fatal(err)
				}
				if rw.TryRLock() {
					t.Error("a later reader overtook the writer")
					rw.RUnlock()
				}
				locktest.RUnlock(t, rw)
				succeedsAtOnce(t, s, written, "the writer has the lock")
				locktest.Unlock(t, writer)
			})
		})
	}
}

// The only reader unlocks while a new reader's check for writers is in flight. The new
// reader still gets the lock, and nothing is left behind.
func TestReaderUnlocksDuringWriterCheck(t *testing.T) {
	for name, before := range map[string]bool{"before the request": true, "before the reply": false} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				stop, rw := newScriptPause(client), warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
				stop.before.Store(before)
				locktest.RLock(t, rw)
				time.Sleep(time.Second) // the last check for writers is now stale
				stop.armed.Store(true)
				read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the check for writers is sent")
				locktest.RUnlock(t, rw)
				s.WaitIdle()
				close(stop.resume)
				if err := locktest.Wait(t, read, "the new reader has the lock"); err != nil {
					t.Fatal(err)
				}
				if err := rw.RLease().Extend(t.Context(), locktest.LongTTL); err != nil ||
					locktest.ReaderCount(s) != 1 {
					t.Errorf("%d readers in Redis, want 1; Extend: %v", locktest.ReaderCount(s), err)
				}
				locktest.RUnlock(t, rw)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// If the check for waiting writers fails, no reader overtakes a waiting writer.
func TestFailedWriterCheckAdmitsNoReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		rw := warlock.NewRWMutex(link.Client(s, locktest.NoRetries), locktest.Key, locktest.LongTTL)
		locktest.RLock(t, rw)
		time.Sleep(time.Second) // the last check for writers is now stale
		writer := locktest.NewMutex(s, locktest.LongTTL)
		written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
		s.WaitIdle()
		link.FailNext(1, redistest.Disconnected)
		for n := range 3 {
			if rw.TryRLock() {
				t.Errorf("attempt %d overtook the writer", n)
				rw.RUnlock()
			}
		}
		locktest.RUnlock(t, rw)
		succeedsAtOnce(t, s, written, "the writer has the lock")
		locktest.Unlock(t, writer)
	})
}
