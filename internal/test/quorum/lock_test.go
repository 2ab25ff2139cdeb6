package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of lock features on healthy servers.

// A release hands the lock off. That takes one message from the median server, and no request.
func TestQuorumHandsOff(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		holder := s.process().mutex()
		p, waiter := s.contender(t)
		p.setRTT(2*ms, 20*ms, 22*ms)
		first := lock(t, holder).Fence()
		locked := start(t, waiter.LockContext)
		time.Sleep(time.Second)
		s.wantWaiters(t, 1)
		p.requests.Store(0)
		takes(t, 0, "Unlock", holder.UnlockContext)
		wantAfter(t, 10*ms, "the hand-off", locked)
		time.Sleep(time.Second)
		if n := p.requests.Load(); n != 0 {
			t.Errorf("the hand-off cost the waiter %d requests", n)
		}
		if token := waiter.Lease().Fence(); token <= first {
			t.Errorf("token %d comes after %d", token, first)
		}
		s.wantHolder(t, waiter.Lease().ID())
		locktest.Unlock(t, waiter)
	})
}

// A holder learns of a waiter by its next renewal although a server is down,
// and ignores one that has given up.
func TestQuorumWanted(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		holder, other := s.process(failFast).mutex(), s.process(failFast).mutex()
		wanted := lock(t, holder).Wanted()
		locktest.Begin(t, other.LockContext).Cancel()
		s[0].Link.Down()
		select {
		case <-wanted:
			t.Error("Wanted is closed, and nobody waits")
		case <-time.After(ttl / 2):
		}
		locktest.Begin(t, other.LockContext)
		locktest.WaitWithin(t, ttl/3, wanted, "the holder is notified")
	})
}

func TestQuorumKeyed(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		k, other := s.process().keyed(), s.process().keyed()
		ids := strings.Fields("0 1 2 3 4 5 6 7 8 9")
		unlock, err := k.LockAll(t.Context(), ids...)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		takes(t, 0, "TryLock", refused(locktest.KeyedWriteLocker(other, "7").TryLockContext))
		unlock()
		synctest.Wait()
		takes(t, 0, "DoAll", func(ctx context.Context) error {
			return other.DoAll(ctx, ids, func(context.Context) error { return nil })
		})
		s.wantOnlyFences(t)
	})
}

// Readers share the lock, and a waiting writer blocks later readers, whose error says so.
func TestQuorumReaders(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		readers := []locktest.Locker{s.process().reader(), s.process().reader()}
		for _, r := range readers {
			takes(t, 0, "RLock", r.LockContext)
			time.Sleep(ms)
		}
		writer := s.process().mutex()
		takes(t, 0, "TryLock", refused(writer.TryLockContext))
		locked := start(t, writer.LockContext)
		time.Sleep(time.Second)
		s.wantWaiters(t, 1)
		takes(t, 0, "TryRLock", refused(s.process().reader().TryLockContext))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := s.process().reader().LockContext(ctx)
		if !errors.Is(err, warlock.ErrNotAcquired) {
			t.Fatalf("got %v, want ErrNotAcquired", err)
		}
		locktest.Contains(t, err.Error(), "a writer is waiting")
		for _, r := range readers {
			s.wantHolder(t, locktest.Shared)
			takes(t, 0, "RUnlock", r.UnlockContext)
		}
		wantAfter(t, 0, "Lock", locked)
		locktest.Unlock(t, writer)
	})
}

// A retained lock is released as soon as another process waits for it, or tries it.
func TestQuorumRetains(t *testing.T) {
	const trip = 2 * ms
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		p.setRTT(trip)
		retainer := p.mutex(warlock.WithRetention(5 * time.Second))
		for _, tries := range []bool{false, true} {
			warmUp(t, retainer)
			warmUp(t, retainer)
			if s.holder(0) == "" {
				t.Fatal("the lock is not retained")
			}
			rival, m := s.contender(t)
			rival.setRTT(trip)
			if tries {
				takesAtMost(t, 3*trip, "TryLock", granted(m.TryLockContext))
			} else {
				takes(t, 2*trip, "Lock", m.LockContext) // ballot, recall, release, hand-off
			}
			locktest.Unlock(t, m)
			time.Sleep(time.Hour) // a lock that was just recalled is not retained
		}
	})
}

// wantEpochTTL fails the test unless every server's epoch has the TTL d.
func (s servers) wantEpochTTL(t *testing.T, d time.Duration) {
	t.Helper()
	synctest.Wait()
	for i, server := range s {
		m := server.Get(protocol.EpochKey)
		if !strings.HasSuffix(m, fmt.Sprint(" ", d.Milliseconds())) {
			t.Errorf("server %d has epoch %q, want TTL %v", i, m, d)
		}
	}
}

// A server's epoch covers the longer TTL before the lease is extended.
func TestQuorumExtends(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		for i, server := range s {
			p.intercept(i, func(cmd redis.Cmder) bool {
				if redistest.IsRenewal(cmd) && !strings.HasSuffix(server.Get(protocol.EpochKey), " 60000") {
					t.Errorf("server %d extends the lease beyond its epoch's TTL", i)
				}
				return true
			})
		}
		m := p.guardedMutex()
		if err := lock(t, m).Extend(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		s.wantEpochTTL(t, time.Minute)
		for i, server := range s {
			if left := server.TTL(key); left != time.Minute {
				t.Errorf("the lease lasts for %v on server %d", left, i)
			}
		}
		locktest.Unlock(t, m)
	})
}

// Quorums of different clients are independent, even if the clients print the same.
func TestQuorumsOfValueClients(t *testing.T) {
	wrap := func(c *redis.Client) redistest.Wrapper { return redistest.Wrapper{UniversalClient: c} }
	inBubble(t, func(t *testing.T, s servers) {
		var first, second process
		for _, server := range s {
			first.clients = append(first.clients, wrap(server.Client()))
			second.clients = append(second.clients, wrap(server.Client()))
		}
		a, b := first.mutex(), second.mutex()
		warmUp(t, a)
		for _, client := range first.clients {
			_ = client.Close()
		}
		warmUp(t, b)
		if _, err := a.TryLockContext(t.Context()); !errors.Is(err, redis.ErrClosed) {
			t.Errorf("TryLock with closed clients: %v", err)
		}
	})
}

// Goroutines take turns without a request, also after a hand-off between processes. However
// short the turns are, they do not overlap, and the tokens increase without overtaking the
// servers' clocks.
func TestPromiseQuorumTokensDoNotLead(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const goroutines, rounds = 8, 10
		processes := []*process{s.process(), s.process()}
		mutexes := []*warlock.Mutex{processes[0].mutex(), processes[1].mutex()}
		var inside, last atomic.Int64
		hold := func(ctx context.Context) error {
			defer inside.Add(-1)
			if n := inside.Add(1); n != 1 {
				return fmt.Errorf("%d hold the lock", n)
			}
			token := warlock.LeaseFrom(ctx).Fence()
			if lead := token - time.Now().UnixMicro(); lead > 1 || token <= last.Swap(token) {
				return fmt.Errorf("token %d is %d µs ahead, or has not increased", token, lead)
			}
			time.Sleep(20 * time.Microsecond)
			return nil
		}
		for range rounds {
			var all sync.WaitGroup
			for i := range 2 * goroutines {
				all.Go(func() {
					if err := mutexes[i/goroutines].Do(t.Context(), hold); err != nil {
						t.Error(err)
					}
				})
				time.Sleep(time.Microsecond)
			}
			all.Wait()
			if t.Failed() {
				return
			}
		}
		// Without local hand-offs, each hold would take a ballot and a release on each server.
		requests := processes[0].requests.Load() + processes[1].requests.Load()
		if holds := int64(2 * goroutines * rounds); requests > 3*holds {
			t.Errorf("%d holds took %d requests", holds, requests)
		}
	})
}

// A minimum hold outlasts an unlock and a crash, for a try and after a hand-off.
func TestQuorumMinHold(t *testing.T) {
	const hold = 3 * ttl
	for name, c := range map[string]struct{ waits, crashes bool }{
		"an unlock":                {},
		"a crash":                  {crashes: true},
		"a crash after a hand-off": {waits: true, crashes: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p, other := s.process(), s.process().mutex()
				m := p.mutex(warlock.WithMinHold(hold))
				if c.waits {
					lock(t, other)
					waiter := locktest.Begin(t, m.LockContext)
					s.wantWaiters(t, 1)
					other.Unlock()
					waiter.SucceedsAfter(0, time.Second)
				} else {
					takes(t, 0, "TryLock", granted(m.TryLockContext))
				}
				if c.crashes {
					for _, client := range p.clients {
						_ = client.Close()
					}
				} else {
					takes(t, 0, "Unlock", m.UnlockContext)
				}
				locktest.Begin(t, other.LockContext).SucceedsAfter(hold, hold+time.Second)
				other.Unlock()
			})
		})
	}
}

// If the program sends SELECT, that moves neither a lock nor a server's epoch.
func TestSelectMovesNothing(t *testing.T) {
	onRedis(t, func(t *testing.T, s servers) {
		p := s.process()
		for _, client := range p.clients {
			client.Do(t.Context(), "SELECT", 5)
		}
		m := p.guardedMutex()
		s.wantHolder(t, lock(t, m).ID())
		m.Unlock()
		for _, server := range s {
			if info := server.Admin.Info(t.Context(), "keyspace").Val(); strings.Contains(info, "db5") {
				t.Errorf("database 5 has keys: %q", info)
			}
		}
	})
}

// A long wait counts from its start, even if an earlier call has met another holder.
func TestLongWaitIsLoggedAfterOneTTL(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		log, p := new(redistest.Log), s.process()
		holder, m := p.mutex(), p.mutex(warlock.WithLogger(log.Logger()))
		lock(t, holder)
		if m.TryLock() {
			t.Fatal("TryLock has got a lock that is held")
		}
		locktest.Unlock(t, holder)
		time.Sleep(time.Second)
		lock(t, holder)
		defer locktest.Unlock(t, holder)
		ctx, cancel := context.WithTimeout(t.Context(), ttl+time.Second)
		defer cancel()
		if err := m.LockContext(ctx); !errors.Is(err, warlock.ErrNotAcquired) {
			t.Errorf("got %v, want ErrNotAcquired", err)
		}
		if n := log.Count("longer than the TTL"); n != 1 {
			t.Errorf("the wait was logged %d times, want once:\n%v", n, log)
		}
	})
}
