package contract_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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

// countedRW returns an RWMutex of client on a fake clock, and a count of the scripts
// it runs, which are loaded.
func countedRW(
	t *testing.T, client *redis.Client, opts ...warlock.Option,
) (*warlock.RWMutex, *clockwork.FakeClock, *atomic.Int64) {
	t.Helper()
	clock, count := clockwork.NewFakeClock(), redistest.CountScripts(client)
	rw := warlock.NewRWMutex(client, locktest.Key, locktest.Long, append(opts, warlock.WithClock(clock))...)
	if err := locktest.RLock(t, rw).Extend(t.Context(), locktest.Long); err != nil {
		t.Fatal(err)
	}
	locktest.RUnlock(t, rw)
	count.Store(0)
	return rw, clock, count
}

// Promise: exclusion. Readers of all processes share; a writer, a Mutex and a
// plain SET NX exclude all, and are excluded.
func TestPromiseReadersShareAndWritersExclude(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw, other, m := locktest.NewRW(s, locktest.Long), locktest.NewRW(s, locktest.Long), locktest.NewMutex(s, locktest.Long)
		holders := map[string]struct {
			lock, unlock func()
			reads        bool
		}{
			"a reader": {rw.RLock, rw.RUnlock, true}, "a writer": {rw.Lock, rw.Unlock, false},
			"a Mutex":      {m.Lock, m.Unlock, false},
			"a plain user": {func() { s.Do("SET", locktest.Key, "plain", "NX", "PX", 60000) }, func() { s.Do("DEL", locktest.Key) }, false},
		}
		for name, holder := range holders {
			holder.lock()
			if got := other.TryRLock(); got != holder.reads {
				t.Errorf("TryRLock is %v while %s holds", got, name)
			} else if got {
				other.RUnlock()
			}
			if other.TryLock() || locktest.NewMutex(s, locktest.Long).TryLock() || s.Do("SET", locktest.Key, "x", "NX", "PX", 1) != nil {
				t.Errorf("locked for writing while %s holds", name)
			}
			if ok, err := rw.TryRLockContext(t.Context()); ok != holder.reads || err != nil {
				t.Errorf("TryRLockContext: %v, %v, while %s holds", ok, err, name)
			} else if ok {
				rw.RUnlock()
			}
			if ok, err := rw.TryLockContext(t.Context()); ok || err != nil {
				t.Errorf("TryLockContext: %v, %v, while %s holds", ok, err, name)
			}
			holder.unlock()
		}
		if err := rw.Do(t.Context(), func(context.Context) error {
			if rw.TryRLock() || rw.Lease() == nil {
				t.Error("Do does not lock for writing")
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
		locktest.OnlyFence(t, s)
	})
}

// Promise: tokens rise, from writers to readers and back.
func TestPromiseTokensRiseOverReadersAndWriters(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		a, b := locktest.NewRW(s, locktest.Long), locktest.NewRW(s, locktest.Long)
		var last int64
		rises := func(l *warlock.Lease) {
			t.Helper()
			if l.Fence() <= last {
				t.Errorf("token %d after %d", l.Fence(), last)
			}
			last = l.Fence()
		}
		for range 10 {
			rises(locktest.WLock(t, a))
			a.Unlock()
			rises(locktest.RLock(t, b))
			rises(locktest.RLock(t, a))
			if n := locktest.Reads(s); n != 2 {
				t.Errorf("%d leases read, want 2", n)
			}
			a.RUnlock()
			b.RUnlock()
		}
	})
}

// The goroutines of a process share a lease: who comes second asks nothing of
// Redis, nor does who leaves first.
func TestReadersOfAProcessShareALease(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		client, opens := s.Client(), make(chan struct{})
		client.AddHook(redistest.Before(func(script redis.Cmder) {
			if redistest.IsProbe(script) {
				<-opens
			}
		}))
		rw, clock, count := countedRW(t, client)
		expect := func(what string, n int64) {
			t.Helper()
			if got := count.Swap(0); got != n {
				t.Errorf("%s took %d round trips, want %d", what, got, n)
			}
		}
		l := locktest.RLock(t, rw)
		expect("the first RLock", 1)
		for range 10 {
			rw.RLock()
			if !rw.TryRLock() {
				t.Error("TryRLock failed")
			}
		}
		expect("more of them", 0)
		if rw.TryLock() {
			t.Error("TryLock succeeded")
		}
		expect("TryLock", 0)
		if rw.RLease() != l || l.Context().Err() != nil || locktest.Reads(s) != 1 {
			t.Errorf("they do not share: %d leases read", locktest.Reads(s))
		}
		for range 20 {
			rw.RUnlock()
		}
		expect("RUnlock, but for the last", 0)

		// What Redis said holds for a while, and is asked again then, until the
		// mailbox is open.
		clock.Advance(lock.HandOffTime - 1)
		rw.RLock()
		expect("RLock after a while", 0)
		clock.Advance(1)
		rw.RLock()
		expect("RLock after another", 1)
		close(opens)
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "the mailbox is open")
		redistest.Eventually(t, func() bool {
			clock.Advance(lock.HandOffTime)
			locktest.RLock(t, rw)
			locktest.RUnlock(t, rw)
			return count.Swap(0) == 0
		}, "that is noticed")
		for range 10 {
			clock.Advance(6 * time.Second)
			locktest.RLock(t, rw)
			locktest.RUnlock(t, rw)
		}
		if n := count.Swap(0); n > 1 { // the mailbox calls once, a moment after it has opened
			t.Errorf("10 readers with an open mailbox took %d round trips", n)
		}
		if rw.RLease() != l || locktest.Reads(s) != 1 {
			t.Errorf("they do not share: %d leases read", locktest.Reads(s))
		}
		for range 3 {
			rw.RUnlock()
		}
		expect("the last RUnlock", 1)
		rw.RLock()
		expect("RLock with an open mailbox", 1)
		clock.Advance(time.Minute)
		rw.RLock()
		expect("a second one much later", 0)
		rw.RUnlock()
		rw.RUnlock()
		locktest.OnlyFence(t, s)
	})
}

// A writer that waits elsewhere stops later readers, be its message heard or
// not.
func TestWaitingWriterStopsLaterReaders(t *testing.T) {
	for _, listens := range []bool{true, false} {
		redistest.Each(t, func(t *testing.T, s *redistest.Server) {
			rw, clock, count := countedRW(t, s.Client())
			if listens { // as it has waited before
				held := locktest.NewMutex(s, locktest.Long)
				locktest.Lock(t, held)
				done := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
				redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 1 }, "its mailbox is open")
				locktest.Unlock(t, held)
				if err := locktest.Wait(t, done, "RLock"); err != nil {
					t.Fatal(err)
				}
				locktest.RUnlock(t, rw)
			}
			locktest.RLock(t, rw)
			locktest.RLock(t, rw)
			writer := locktest.NewRW(s, locktest.Long)
			written := locktest.Result(func() error { return writer.LockContext(locktest.Within(t)) })
			locktest.Queues(t, s, 1)
			if listens {
				redistest.Eventually(t, func() bool {
					ok := rw.TryRLock()
					if ok {
						rw.RUnlock()
					}
					return !ok
				}, "the reader has heard of the writer")
			}
			clock.Advance(lock.HandOffTime)
			before := count.Load()
			if rw.TryRLock() {
				t.Error("TryRLock succeeded, though a writer waits")
			}
			if n := count.Load() - before; n > 1 {
				t.Errorf("TryRLock took %d round trips, want 1 at most", n)
			}
			read := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
			redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 1 }, "a reader waits")
			rw.RUnlock()
			if writer.Lease() != nil {
				t.Error("a reader and a writer at once")
			}
			rw.RUnlock()
			if err := locktest.Wait(t, written, "the writer has the lock"); err != nil {
				t.Fatal(err)
			}
			if rw.RLease() != nil {
				t.Error("a reader and a writer at once")
			}
			fence := writer.Lease().Fence()
			writer.Unlock()
			if err := locktest.Wait(t, read, "the reader has the lock"); err != nil {
				t.Fatal(err)
			}
			if got := rw.RLease().Fence(); got <= fence {
				t.Errorf("the reader's token %d is not above the writer's %d", got, fence)
			}
			rw.RUnlock()
			locktest.OnlyFence(t, s)
		})
	}
}

// A renewal tells that others wait, where no message did.
func TestRenewalTellsOfWhoWaits(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw, _, _ := countedRW(t, s.Client())
		l := locktest.RLock(t, rw)
		now, err := s.Admin.Time(t.Context()).Result()
		if err != nil {
			t.Fatal(err)
		}
		const writer = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:1" // tells nobody
		s.Do("HSET", "warlock:{invoice:42}:waiters", writer, fmt.Sprintf("%d 600000 1 0 0 w", now.UnixMicro()))
		s.Do("ZADD", locktest.Queue, now.UnixMicro(), writer)
		if !rw.TryRLock() {
			t.Error("TryRLock failed, though nobody was told that others wait")
		}
		if err := l.Extend(t.Context(), locktest.Long); err != nil {
			t.Fatal(err)
		}
		if rw.TryRLock() {
			t.Error("TryRLock got past a writer that waits")
		}
		locktest.RUnlock(t, rw)
		locktest.RUnlock(t, rw)
		if s.Get(locktest.Key) != writer {
			t.Errorf("the lock is %q's, want the writer's", s.Get(locktest.Key))
		}
	})
}

// In a process too, writers and readers wait in one order, and neighbouring
// readers are let in together.
func TestGoroutinesThatReadAndWriteAreServedInOrder(t *testing.T) {
	redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.Long)
		locktest.WLock(t, rw)
		in, out := make(chan string), make(chan struct{})
		var group sync.WaitGroup
		for i, name := range []string{"r1", "r2", "w1", "r3", "w2", "w3", "r4", "r5"} {
			group.Go(func() {
				if strings.HasPrefix(name, "r") {
					rw.RLock()
					defer rw.RUnlock()
				} else {
					rw.Lock()
					defer rw.Unlock()
				}
				in <- name
				<-out
			})
			redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == i+1 }, "%d goroutines wait", i+1)
		}
		rw.Unlock()
		for _, together := range [][]string{{"r1", "r2"}, {"w1"}, {"r3"}, {"w2"}, {"w3"}, {"r4", "r5"}} {
			var got []string
			for range together {
				got = append(got, locktest.Wait(t, in, "the next is let in"))
			}
			if slices.Sort(got); !slices.Equal(got, together) {
				t.Errorf("%q were let in, want %q", got, together)
			}
			if rw.TryLock() || together[0] != "r4" && rw.TryRLock() {
				t.Error("a try got past those who wait")
			}
			for range together {
				out <- struct{}{}
			}
		}
		group.Wait()
		locktest.OnlyFence(t, s)
	})
}

// Readers behind a writer of their process go on when it gives up.
func TestWriterThatGivesUpLetsReadersIn(t *testing.T) {
	redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		asked := readRequests(client)
		rw := warlock.NewRWMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clockwork.NewFakeClock()))
		locktest.RLock(t, rw)
		ctx, cancel := context.WithCancel(t.Context())
		written := locktest.Result(func() error { return rw.LockContext(ctx) })
		locktest.Queues(t, s, 1)
		read := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 1 }, "a reader waits")
		cancel()
		if err := locktest.Wait(t, written, "the writer gives up"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		if err := locktest.Wait(t, read, "the reader is let in"); err != nil {
			t.Error(err)
		}
		if n := asked.Load(); n != 1 {
			t.Errorf("%d requests to read, want the first reader's", n)
		}
		rw.RUnlock()
		rw.RUnlock()
		locktest.OnlyFence(t, s)
	})
}

// readRequests returns a count of the requests to read that client sends.
func readRequests(client *redis.Client) *atomic.Int64 {
	count := new(atomic.Int64)
	client.AddHook(redistest.Before(func(script redis.Cmder) {
		if args := script.Args(); script.Name() == "evalsha" && len(args) > 16 && args[16] == "r" {
			count.Add(1)
		}
	}))
	return count
}

// Readers behind a writer elsewhere, that gives up, go on under the lease that
// their process still has.
func TestWriterElsewhereThatGivesUpLetsReadersIn(t *testing.T) {
	redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
		rw, clock, _ := countedRW(t, s.Client())
		l := locktest.RLock(t, rw)
		ctx, cancel := context.WithCancel(t.Context())
		written := locktest.Result(func() error { return locktest.NewRW(s, locktest.Long).LockContext(ctx) })
		locktest.Queues(t, s, 1)
		clock.Advance(lock.HandOffTime)
		first := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
		second := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 2 }, "two readers wait")
		s.Settle()
		cancel()
		locktest.Wait(t, written, "the writer gives up")
		for _, read := range []<-chan error{first, second} {
			wakeUp(t, clock, read)
		}
		if rw.RLease() != l || l.Context().Err() != nil {
			t.Error("the first reader's lease ended")
		}
		redistest.Eventually(t, func() bool { return locktest.Reads(s) == 1 }, "one lease is left")
		for range 3 {
			locktest.RUnlock(t, rw)
		}
		locktest.OnlyFence(t, s)
	})
}

// Without renewal each reader is due its ttl, so the lease is renewed for a later
// one. An earlier reader can extend it, and each unlocks once.
func TestReadersWithoutRenewalAfterAWriterGaveUp(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw, clock, _ := countedRW(t, s.Client(), warlock.WithoutRenewal())
		l := locktest.RLock(t, rw)
		ends := l.Deadline()
		clock.Advance(time.Minute)
		ctx, cancel := context.WithCancel(t.Context())
		written := locktest.Result(func() error { return locktest.NewRW(s, locktest.Long).LockContext(ctx) })
		locktest.Queues(t, s, 1)
		read := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 1 }, "a reader waits")
		s.Settle()
		cancel()
		locktest.Wait(t, written, "the writer gives up")
		wakeUp(t, clock, read)
		if prolonged := l.Deadline().Sub(ends); l.Context().Err() != nil || prolonged < time.Minute {
			t.Errorf("the lease was prolonged by %v for the later reader, and ended with %v",
				prolonged, context.Cause(l.Context()))
		}
		if err := l.Extend(locktest.Within(t), 2*locktest.Long); err != nil {
			t.Errorf("the lease is extended: %v", err)
		}
		locktest.RUnlock(t, rw)
		if locktest.NewRW(s, locktest.Long).TryLock() {
			t.Error("a writer got in beside a reader")
		}
		locktest.RUnlock(t, rw)
		if l.Context().Err() == nil {
			t.Error("the first lease did not end")
		}
		locktest.OnlyFence(t, s)
	})
}

// Who holds RLock and calls Lock waits for itself; LockContext gets out of it.
func TestLockWhileRLocked(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.Long)
		l := locktest.RLock(t, rw)
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { return rw.LockContext(ctx) })
		locktest.Queues(t, s, 1)
		if rw.TryRLock() {
			t.Error("TryRLock got past a writer that waits")
		}
		cancel()
		if err := locktest.Wait(t, done, "LockContext returns"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		if rw.RLease() != l || l.Context().Err() != nil || rw.Lease() != nil {
			t.Error("the read lock is gone")
		}
		locktest.RUnlock(t, rw)
		locktest.OnlyFence(t, s)
	})
}

func TestRLocker(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.Long)
		r := rw.RLocker()
		r.Lock()
		r.Lock()
		if rw.RLease() == nil || rw.TryLock() {
			t.Error("the RLocker did not lock for reading")
		}
		r.Unlock()
		r.Unlock()
		locktest.Contains(t, locktest.PanicOf(r.Unlock), "not read-locked")
		locktest.WLock(t, rw)
		rw.Unlock()
	})
}

// A lease that was lost under some readers does not stop others, who have one
// of their own; each unlocks once.
func TestReadersWhoseLeaseWasLost(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.Long)
		lost := locktest.RLock(t, rw)
		locktest.RLock(t, rw)
		s.Do("SET", locktest.Key, "a thief", "PX", 60000)
		if err := lost.Extend(t.Context(), locktest.Long); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Fatalf("Extend: %v", err)
		}
		if rw.RLease() != lost || !errors.Is(context.Cause(lost.Context()), warlock.ErrLeaseLost) {
			t.Errorf("the lease ended with %v", context.Cause(lost.Context()))
		}
		if rw.TryRLock() {
			t.Error("TryRLock succeeded while another holds")
		}
		s.Do("DEL", locktest.Key)
		l := locktest.RLock(t, rw)
		if l == lost || l.Context().Err() != nil || l.Fence() <= lost.Fence() {
			t.Error("the next reader has no lease of its own")
		}
		for n := range 3 {
			if other := locktest.NewRW(s, locktest.Long); other.TryLock() {
				t.Errorf("a writer got in, with %d to leave", 3-n)
			}
			if err := rw.RUnlockContext(t.Context()); (n < 2) != errors.Is(err, warlock.ErrLeaseLost) || n == 2 && err != nil {
				t.Errorf("RUnlockContext number %d: %v", n, err)
			}
		}
		locktest.Contains(t, locktest.PanicOf(rw.RUnlock), "not read-locked")
		locktest.OnlyFence(t, s)
	})
}

// Without renewal, each reader has its whole ttl from when it came.
func TestReadersWithoutRenewal(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, time.Minute, warlock.WithoutRenewal())
		l := locktest.RLock(t, rw)
		first := l.Deadline()
		for _, d := range []time.Duration{lock.HandOffTime / 2, 30*time.Second - lock.HandOffTime/2} {
			time.Sleep(d)
			before := rw.RLease().Deadline()
			locktest.RLock(t, rw)
			if got := rw.RLease().Deadline().Sub(before); got != d {
				t.Errorf("the next reader's deadline is %v after the last one's, want %v", got, d)
			}
		}
		if got := l.Deadline().Sub(first); got != 30*time.Second {
			t.Errorf("the lease was extended by %v, want 30 s", got)
		}
		time.Sleep(50 * time.Second)
		if l.Context().Err() != nil || locktest.Reads(s) != 1 {
			t.Error("the lease ended before the second reader's ttl")
		}
		time.Sleep(10 * time.Second)
		if context.Cause(l.Context()) == nil {
			t.Error("the lease was renewed")
		}
		if !locktest.NewRW(s, locktest.Long).TryLock() {
			t.Error("the lock is not free")
		}
	})
}

// A reader that is stuck lets go, as the longest hold counts from when the last
// came.
func TestReadersWithMaxHold(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		tl := newTimeline(s)
		rw := locktest.NewRW(s, 30*time.Second, warlock.WithMaxHold(time.Minute), warlock.WithClock(tl))
		locktest.RLock(t, rw)
		for range 5 { // renewed meanwhile
			step(t, s, tl, 10*time.Second)
		}
		locktest.RLock(t, rw)
		l := rw.RLease()
		for range 5 {
			step(t, s, tl, 10*time.Second)
			if l.Context().Err() != nil || locktest.Reads(s) != 1 {
				t.Fatal("the lease ended before the second reader's longest hold")
			}
		}
		for range 4 {
			tl.pass(10 * time.Second)
		}
		if !errors.Is(context.Cause(l.Context()), warlock.ErrLeaseLost) || locktest.Reads(s) > 0 && s.TTL(locktest.Key) > 0 {
			t.Errorf("the lease ended with %v", context.Cause(l.Context()))
		}
	})
}

// A reader comes when another has held for the longest time, and the lease is not renewed
// any more. The new reader has a whole ttl, and may hold for the longest time, too.
func TestReaderAfterTheLongestHold(t *testing.T) {
	const ttl, most = 30 * time.Second, time.Minute
	for _, late := range []time.Duration{0, 2*ttl/3 - time.Second} { // the last renewal is at 50 s
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client()
			listens(t, s, client) // so a reader that comes need not ask Redis for a writer
			rw := warlock.NewRWMutex(client, locktest.Key, ttl, warlock.WithMaxHold(most))
			locktest.RLock(t, rw)
			time.Sleep(most + late)
			l := locktest.RLock(t, rw)
			if left := time.Until(l.Deadline()); left < ttl-time.Second {
				t.Errorf("%v later: the new reader has the lock for %v", late, left)
			}
			time.Sleep(most)
			if err := context.Cause(l.Context()); err != nil || locktest.Reads(s) != 1 {
				t.Errorf("%v later: the lease ended before the new reader's longest hold: %v", late, err)
			}
			time.Sleep(ttl)
			if !errors.Is(context.Cause(l.Context()), warlock.ErrLeaseLost) || locktest.Reads(s) != 0 {
				t.Errorf("%v later: the lease is renewed for longer", late)
			}
			for range 2 {
				_ = rw.RUnlockContext(t.Context())
			}
		})
	}
}

// step lets d pass, at the end of which a renewal is sent, and waits for its
// answer.
func step(t *testing.T, s *redistest.Server, tl timeline, d time.Duration) {
	t.Helper()
	left := s.TTL(locktest.Key)
	tl.pass(d)
	redistest.Eventually(t, func() bool { return s.TTL(locktest.Key) > left-d }, "the lease is renewed")
}

func TestRLockWithRetry(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw, clock, count := countedRW(t, s.Client(), warlock.WithRetry(3, time.Second))
		m := locktest.NewMutex(s, locktest.Long)
		locktest.Lock(t, m)
		done := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
		for range 2 {
			if err := clock.BlockUntilContext(locktest.Within(t), 1); err != nil {
				t.Fatal(err)
			}
			clock.Advance(time.Second)
		}
		if err := locktest.Wait(t, done, "the tries are used up"); !errors.Is(err, warlock.ErrNotAcquired) || count.Load() != 3 {
			t.Errorf("RLockContext: %v, after %d tries", err, count.Load())
		}
		locktest.Unlock(t, m)
		locktest.RLock(t, rw)
		locktest.RLock(t, rw)
		locktest.RUnlock(t, rw)
		locktest.RUnlock(t, rw)
		locktest.OnlyFence(t, s)
	})
}

// A try that comes while another goroutine asks waits for that answer, and
// shares.
func TestTryRLockWhileAnotherAsks(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.Long)
		m := locktest.NewMutex(s, locktest.Long)
		for range 50 {
			var group sync.WaitGroup
			for range 4 {
				group.Go(func() {
					if !rw.TryRLock() {
						t.Error("TryRLock failed, though only readers hold")
						return
					}
					rw.RUnlock()
				})
			}
			group.Wait()
		}
		locktest.Lock(t, m)
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { return rw.RLockContext(ctx) })
		locktest.Queues(t, s, 1)
		if rw.TryRLock() { // another waits: the answer is known
			t.Error("TryRLock succeeded over a Mutex's lock")
		}
		cancel()
		locktest.Wait(t, done, "RLockContext returns")
		locktest.Unlock(t, m)
		locktest.OnlyFence(t, s)
	})
}

// Promise: nothing is left of a wait that is given up, nor of one that is given
// up at the instant of its grant.
func TestPromiseNothingIsLeftOfReaders(t *testing.T) {
	redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
		rw, writer := locktest.NewRW(s, locktest.Long), locktest.NewRW(s, locktest.Long)
		for range 100 {
			locktest.WLock(t, writer)
			ctx, cancel := context.WithCancel(t.Context())
			var done []<-chan error
			for range 3 {
				done = append(done, locktest.Result(func() error {
					err := rw.RLockContext(ctx)
					if err == nil {
						rw.RUnlock()
					}
					return err
				}))
			}
			locktest.Queues(t, s, 1)
			redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 2 }, "two more wait")
			go cancel()
			writer.Unlock()
			for _, c := range done {
				if err := locktest.Wait(t, c, "the wait ends"); err != nil && !errors.Is(err, context.Canceled) {
					t.Fatal(err)
				}
			}
			locktest.WLock(t, writer)
			writer.Unlock()
		}
		locktest.OnlyFence(t, s)
		if rw.RLease() != nil {
			t.Error("rw is still locked")
		}
	})
}

// Requests of readers whose replies are lost find themselves done, and what was
// given up is released.
func TestReadersWhoseRepliesAreLost(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long))
		line := new(redistest.Line)
		rw := warlock.NewRWMutex(line.Client(s, locktest.NoRetries), locktest.Key, locktest.Long)
		line.BreakFirst(1, redistest.Cut)
		locktest.RLock(t, rw)
		if n := locktest.Reads(s); n != 1 {
			t.Errorf("%d leases read, want 1", n)
		}
		line.BreakFirst(1, redistest.Cut)
		locktest.RUnlock(t, rw)
		locktest.OnlyFence(t, s)

		line.BreakFirst(1, redistest.Cut)
		if ok, err := rw.TryRLockContext(t.Context()); ok || err == nil {
			t.Errorf("TryRLockContext: %v, %v, want an error", ok, err)
		}
		locktest.OnlyFence(t, s)
		locktest.RLock(t, rw)
		locktest.RUnlock(t, rw)
	})
}

// A reader has extended its lease. A later reader of its process, which has a
// shorter lease of its own, unlocks. The first reader goes on: no writer gets in
// before the extended lease has ended, or the first reader has unlocked.
func TestUnlockOfALaterReaderLeavesAnExtendedLease(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		tl := newTimeline(s)
		const ttl = time.Second
		rw, writer := locktest.NewRW(s, ttl, warlock.WithoutRenewal(), warlock.WithClock(tl)), locktest.NewMutex(s, locktest.Long)
		first := locktest.RLock(t, rw)
		if err := first.Extend(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		written := locktest.Result(func() error { return writer.LockContext(ctx) })
		locktest.Queues(t, s, 1)
		read := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) }) // behind the writer
		redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 1 && locktest.Asleep(s) == 1 }, "both wait")
		s.Settle()
		cancel()
		locktest.Wait(t, written, "the writer gives up")
		letIn(t, tl, read)
		locktest.RUnlock(t, rw) // the later reader's
		if err := first.Context().Err(); err != nil {
			t.Errorf("the lease of the first reader ended when the later one unlocked: %v", err)
		}
		tl.pass(2 * ttl)
		if ok, err := writer.TryLockContext(t.Context()); ok || err != nil {
			t.Errorf("a writer beside the first reader: %v, %v", ok, err)
		}
		_ = rw.RUnlockContext(locktest.Within(t))
	})
}
