package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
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

// Each process is nearest to a different server, so concurrent ballots split the votes.
func TestPromiseExclusionByMajority(t *testing.T) {
	for name, c := range map[string]struct {
		servers int
		opts    []warlock.Option
	}{
		"3 servers":     {3, nil},
		"5 servers":     {5, nil},
		"without queue": {3, []warlock.Option{warlock.WithRetry(1000, 10*ms)}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.Bubble(t, func(t *testing.T) {
				s := servers{}.grow(t, c.servers)
				var mutexes []*warlock.Mutex
				for i := range 4 {
					p := s.process()
					for j, link := range p.links {
						link.SetDelay(time.Duration(1+(i+j)%len(s)) * ms / 10)
					}
					mutexes = append(mutexes, p.mutex(c.opts...))
					warmUp(t, mutexes[i])
				}
				hammer(t, append(mutexes, mutexes...))
				time.Sleep(3 * ms) // three round trips to the farthest server
				s.wantOnlyFences(t)
			})
		})
	}
}

// hammer locks each mutex repeatedly, and checks that holds do not overlap and
// tokens rise.
func hammer(t *testing.T, mutexes []*warlock.Mutex) {
	var inside, last atomic.Int64
	var group sync.WaitGroup
	for _, m := range mutexes {
		group.Go(func() {
			for range 5 {
				err := m.Do(locktest.Context(t), func(context.Context) error {
					defer inside.Add(-1)
					if n := inside.Add(1); n != 1 {
						t.Errorf("%d hold the lock", n)
					}
					token := m.Lease().Fence()
					if before := last.Swap(token); before >= token {
						t.Errorf("token %d comes after %d", token, before)
					}
					time.Sleep(4 * ms)
					return nil
				})
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
}

// A release hands the lock off. That takes one message, and the waiter sends nothing.
func TestQuorumHandsOff(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		holder, waiter := s.process().mutex(), s.contender(t)
		for server := range s {
			setRTT(server, 2*ms, waiter)
		}
		for i := range 8 {
			first := lock(t, holder).Fence()
			locked := start(t, waiter.LockContext)
			time.Sleep(100 * ms)
			s.wantWaiters(t, 1)
			waiter.requests.Store(0)
			takes(t, 0, "Unlock", holder.UnlockContext)
			wantAfter(t, ms, "the hand-off", locked)
			time.Sleep(100 * ms)
			if n := waiter.requests.Load(); n != 0 {
				t.Errorf("hand-off %d cost the waiter %d requests", i, n)
			}
			if token := waiter.Lease().Fence(); token <= first {
				t.Errorf("token %d comes after %d", token, first)
			}
			s.wantHolder(t, waiter.Lease().ID())
			takes(t, 2*ms, "Unlock", waiter.UnlockContext)
		}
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
		var ids []string
		for i := range 50 {
			ids = append(ids, strconv.Itoa(i))
		}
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

// Readers share the lock, and a waiting writer blocks later readers.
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
		for _, r := range readers {
			s.wantHolder(t, locktest.Shared)
			takes(t, 0, "RUnlock", r.UnlockContext)
		}
		wantAfter(t, 0, "Lock", locked)
		locktest.Unlock(t, writer)
	})
}

// A retained lock is released as soon as another process asks for it.
func TestQuorumRetains(t *testing.T) {
	const trip = 2 * ms
	for want, call := range map[time.Duration]func(*warlock.Mutex){
		2 * trip:      (*warlock.Mutex).Lock,                  // ballot, recall, release, hand-off
		2*trip + ms/4: func(m *warlock.Mutex) { m.TryLock() }, // it retries after a pause
	} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.process()
			for _, link := range p.links {
				link.SetDelay(trip / 2)
			}
			retainer := p.mutex(warlock.WithRetention(5 * time.Second))
			warmUp(t, retainer)
			warmUp(t, retainer)
			if s.holder(0) == "" {
				t.Fatal("the lock is not retained")
			}
			other := s.contender(t)
			for server := range s {
				setRTT(server, trip, other)
			}
			takes(t, want, "the recall", func(context.Context) error { call(other.Mutex); return nil })
			locktest.Unlock(t, other.Mutex)
		})
	}
}

// The epoch covers a minimum hold longer than the TTL, because a quarantine
// must outlast it.
func TestQuorumMinHold(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		m := s.process().guardedMutex(warlock.WithMinHold(time.Minute))
		lock(t, m)
		s.wantEpochTTL(t, time.Minute)
		takes(t, 0, "Unlock", m.UnlockContext)
		other := s.process().guardedMutex()
		time.Sleep(time.Minute - ms)
		takes(t, 0, "TryLock", refused(other.TryLockContext))
		time.Sleep(2 * ms)
		takes(t, 0, "Lock", other.LockContext)
		locktest.Unlock(t, other)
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
// short the turns are, the tokens increase and do not overtake the servers' clocks.
func TestPromiseQuorumTokensDoNotLead(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const goroutines, rounds = 8, 50
		processes := []*process{s.process(), s.process()}
		mutexes := []*warlock.Mutex{processes[0].mutex(), processes[1].mutex()}
		var last atomic.Int64
		hold := func(ctx context.Context) error {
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

// A process's first request reads the epochs before it starts a ballot. That ballot also answers
// the tries that have arrived meanwhile.
func TestFirstBallotRefusesTriesThatPrecedeIt(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		holder := s.process().guardedMutex()
		lock(t, holder)
		defer holder.Unlock()
		try := refused(s.distantProcess().guardedMutex().TryLockContext)
		first := start(t, try)
		time.Sleep(ms)
		second := start(t, try)
		if err := <-first; err != nil {
			t.Fatal(err)
		}
		wantAfter(t, 0, "the second try is refused", second)
	})
}

// A minimum hold lasts although the unlock never comes, for a try and after a hand-off.
func TestMinHoldOutlastsACrash(t *testing.T) {
	const hold = 3 * ttl
	for _, waits := range []bool{false, true} {
		inBubble(t, func(t *testing.T, s servers) {
			p, other := s.process(), s.process().mutex()
			m := p.mutex(warlock.WithMinHold(hold))
			if waits {
				lock(t, other)
				waiter := locktest.Begin(t, m.LockContext)
				s.wantWaiters(t, 1)
				other.Unlock()
				waiter.SucceedsAfter(0, time.Second)
			} else if !m.TryLock() {
				t.Fatal("the lock is busy")
			}
			for _, client := range p.clients {
				_ = client.Close()
			}
			locktest.Begin(t, other.LockContext).SucceedsAfter(hold, hold+time.Second)
			other.Unlock()
		})
	}
}

// A SELECT of the program's moves neither a lock nor a server's epoch.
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
