package contract_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A grant to an ID that nobody is waiting on is released at once, so the next waiter gets it.
func TestOrphanedGrantIsReleased(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
		first := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.Lock(t, holder)
		done := locktest.Go(func() error { return first.LockContext(locktest.Context(t)) })
		locktest.WaitQueued(t, s, 1)
		redistest.Eventually(t, func() bool { return locktest.Subscribers(t, s) == 1 }, "it subscribes")
		id := s.Do("ZRANGE", locktest.Queue, 0, 0).([]any)[0].(string)
		orphan := endedID(t, client) // queued as if by a request that ran late
		s.Do("HSET", locktest.Waiters, orphan,
			strings.Replace(s.Do("HGET", locktest.Waiters, id).(string), " r", " w", 1))
		s.Do("ZADD", locktest.Queue, 1, orphan)
		locktest.Unlock(t, holder)
		if err := locktest.Wait(t, done, "the waiter behind it has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, first)
		locktest.AssertOnlyFences(t, s)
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

// Promise: FIFO. A writer waiting behind local readers blocks later readers in other processes.
func TestPromiseWriterBehindLocalReadersBlocksOthers(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		ours, theirs := locktest.NewRW(s, locktest.LongTTL), locktest.NewRW(s, locktest.LongTTL)
		locktest.RLock(t, ours)
		written := locktest.Go(func() error { return ours.LockContext(locktest.Context(t)) })
		locktest.WaitQueued(t, s, 1)
		if theirs.TryRLock() {
			t.Fatal("a reader in another process overtook a waiting writer")
		}
		read := locktest.Go(func() error { return theirs.RLockContext(locktest.Context(t)) })
		locktest.WaitQueued(t, s, 2)
		locktest.RUnlock(t, ours)
		if err := locktest.Wait(t, written, "the writer has the lock"); err != nil {
			t.Fatal(err)
		}
		if len(read) > 0 {
			t.Error("the reader holds the lock together with the writer")
		}
		ours.Unlock()
		if err := locktest.Wait(t, read, "the reader has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.RUnlock(t, theirs)
		locktest.AssertOnlyFences(t, s)
	})
}

// Waiters poll if the holder, or the waiter ahead of them, is not allowed to publish.
func TestWaitersPollIfOthersCannotPublish(t *testing.T) {
	for name, rules := range map[string][]any{
		"no command": {"&*", "-publish"}, "no channel": {"resetchannels"},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				s.Do(append([]any{"ACL", "SETUSER", "nopublish", "on", ">secret", "~*", "+@all"}, rules...)...)
				noPub := func(o *redis.Options) { o.Username, o.Password = "nopublish", "secret" }
				log := new(redistest.Log)
				var all []*warlock.RWMutex
				for _, c := range []*redis.Client{s.Client(noPub), s.Client(), s.Client(noPub), s.Client()} {
					all = append(all,
						warlock.NewRWMutex(c, locktest.Key, locktest.LongTTL, warlock.WithLogger(log.Logger())))
				}
				assertPollingHandOffs(t, s, locktest.WriteLocker(all[0]), all[1:])
				assertPollingHandOffs(t, s, locktest.ReadLocker(all[0]), all[1:])
				if n := log.Count("waiters are polling"); n != 2 {
					t.Errorf("%d warnings, want one for each client that cannot publish:\n%s", n, log)
				}
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// assertPollingHandOffs queues waiters behind holder. Each must acquire the
// lock within one poll interval of the previous release.
func assertPollingHandOffs(
	t *testing.T, s *redistest.Server, holder locktest.Locker, waiters []*warlock.RWMutex,
) {
	const pollLimit = 128 * time.Millisecond
	locktest.MustLock(t, holder)
	var done []<-chan error
	for _, m := range waiters {
		done = append(done, locktest.Go(func() error { return m.LockContext(t.Context()) }))
		time.Sleep(pollLimit)
		locktest.WaitQueued(t, s, len(done))
	}
	locktest.MustUnlock(t, holder)
	for i, m := range waiters {
		if err := locktest.WaitWithin(t, pollLimit, done[i], "the next waiter locks"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(pollLimit)
		m.Unlock()
	}
}
