package contract_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A grant to an ID for which nobody stands is released at once, and so handed
// on.
func TestGrantToNobodyIsHandedOn(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		holder, first := locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, holder)
		done := locktest.Result(func() error { return first.LockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 1)
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "it listens")
		id := s.Do("ZRANGE", locktest.Queue, 0, 0).([]any)[0].(string)
		mailbox, _, _ := strings.Cut(id, ":")
		ghost := mailbox + ":4711" // as a request of it would queue that comes late
		s.Do("HSET", locktest.WaiterNotes, ghost, strings.Replace(s.Do("HGET", locktest.WaiterNotes, id).(string), " r", " w", 1))
		s.Do("ZADD", locktest.Queue, 1, ghost)
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "the waiter behind it has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, first)
		locktest.OnlyFence(t, s)
	})
}

// Promise: exclusion. A fresh read lease is kept where the server no longer has
// the share under which its process reads: a writer elsewhere, that had come
// and gone, would hold beside it else.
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
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				told := new(locktest.Notebook)
				rw, clock, _ := countedRW(t, s.Client(), warlock.WithObserver(told))
				old := locktest.RLock(t, rw)
				writers := clockwork.NewFakeClock() // whose time goes by first: a flush takes their order away
				writer := locktest.NewMutex(s, locktest.Long, warlock.WithClock(writers))
				written := locktest.Result(func() error { return writer.LockContext(locktest.Within(t)) })
				locktest.Queues(t, s, 1)
				clock.Advance(20 * time.Millisecond) // what Redis said of writers is not good any more
				read := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
				redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 1 && locktest.Asleep(s) == 1 }, "both wait")
				redistest.Eventually(t, func() bool {
					return strings.Contains(locktest.KindsOf(told.Copied()), "waiting")
				}, "the reader waits")
				// A look that met the flush would let the reader pass the writer. Its answer sets
				// a timer for the next look, beside that of the renewal.
				if err := clock.BlockUntilContext(locktest.Within(t), 2); err != nil {
					t.Fatal(err)
				}
				end(t, s, old.ID())
				wakeUp(t, writers, written)
				locktest.Unlock(t, writer)
				wakeUp(t, clock, read)
				redistest.Eventually(t, func() bool { return s.Do("EXISTS", locktest.Key) == int64(1) }, "the lock is held")
				if ok, err := writer.TryLockContext(t.Context()); ok || err != nil {
					t.Errorf("a writer beside the reader: %v, %v", ok, err)
				}
				if rw.RLease() == old {
					t.Error("the reader holds under a lease that is no more")
				}
				for range 2 {
					if err := rw.RUnlockContext(locktest.Within(t)); err != nil && !errors.Is(err, warlock.ErrLeaseLost) {
						t.Error(err)
					}
				}
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// wakeUp lets time go by until a wait is over: it may sleep behind what was
// flushed.
func wakeUp(t *testing.T, clock *clockwork.FakeClock, done <-chan error) {
	t.Helper()
	redistest.Eventually(t, func() bool { clock.Advance(time.Second); return len(done) > 0 }, "the wait is over")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// letIn waits until a reader is let in that waited behind a writer elsewhere, while others of its process
// read.
func letIn(t *testing.T, tl timeline, done <-chan error) {
	t.Helper()
	redistest.Eventually(t, func() bool { tl.pass(10 * time.Millisecond); return len(done) > 0 }, "the reader is let in")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// Promise: order. A writer that waits behind readers of its own process stops
// later readers in others.
func TestPromiseAWriterBehindItsOwnReadersStopsOthers(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		ours, theirs := locktest.NewRW(s, locktest.Long), locktest.NewRW(s, locktest.Long)
		locktest.RLock(t, ours)
		written := locktest.Result(func() error { return ours.LockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 1)
		if theirs.TryRLock() {
			t.Fatal("a reader of another process got past a writer that waits")
		}
		read := locktest.Result(func() error { return theirs.RLockContext(locktest.Within(t)) })
		locktest.Queues(t, s, 2)
		locktest.RUnlock(t, ours)
		if err := locktest.Wait(t, written, "the writer has the lock"); err != nil {
			t.Fatal(err)
		}
		if len(read) > 0 {
			t.Error("the reader has it as well")
		}
		ours.Unlock()
		if err := locktest.Wait(t, read, "the reader has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.RUnlock(t, theirs)
		locktest.OnlyFence(t, s)
	})
}
