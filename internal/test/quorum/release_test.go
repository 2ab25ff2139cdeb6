package quorum_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An ID that is left to expire may have been extended by another process. Only an unlock frees it.
func TestPromiseAnExpiredIDIsNotReleased(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		m := s.process().mutex(warlock.WithoutRenewal())
		id := lock(t, m).ID()
		for _, client := range s.process().clients {
			if err := warlock.Extend(t.Context(), client, key, id, time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(3 * ttl)
		s.wantHolder(t, id)
		if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v, want ErrLeaseLost", err)
		}
		s.wantHolder(t, "")
	})
}

// A release by ID hands the lock off with a single token. The next process must not use the tokens
// above it for its other goroutines, because the servers have not recorded them.
func TestPromiseTokensIncreaseAfterAReleaseByID(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const goroutines = 3
		first := lock(t, s.process().mutex())
		next := s.process().mutex()
		tokens := []int64{first.Fence()}
		record := func(ctx context.Context) error {
			tokens = append(tokens, warlock.LeaseFrom(ctx).Fence())
			return nil
		}
		var done []<-chan error
		for range goroutines {
			done = append(done, locktest.Go(func() error { return next.Do(t.Context(), record) }))
		}
		// The first request may have been for one goroutine. Within a TTL, the process asks again,
		// with tokens for all.
		time.Sleep(ttl + time.Second)
		for _, client := range s.process().clients {
			if err := warlock.Release(t.Context(), client, key, first.ID()); err != nil {
				t.Fatal(err)
			}
		}
		for _, result := range done {
			if err := <-result; err != nil {
				t.Fatal(err)
			}
		}
		if err := s.process().mutex().Do(t.Context(), record); err != nil {
			t.Fatal(err)
		}
		for i := 1; i < len(tokens); i++ {
			if tokens[i] <= tokens[i-1] {
				t.Fatalf("the tokens do not increase: %d", tokens)
			}
		}
	})
}

// A slowParent delays the cancellation of a child, which calls its Value method.
type slowParent struct {
	context.Context
	delay atomic.Int64
}

func (c *slowParent) Value(key any) any {
	time.Sleep(time.Duration(c.delay.Swap(0)))
	return c.Context.Value(key)
}

// What is left of a lost lease is released without an unlock, but only after the holder's
// context has been canceled.
func TestPromiseTheHolderKnowsBeforeTheRelease(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const stall = 20 * ms
		parent := &slowParent{Context: t.Context()}
		err := s.process().mutex().Do(parent, func(ctx context.Context) error {
			id := warlock.LeaseFrom(ctx).ID()
			time.Sleep(time.Second)
			s[0].Do("DEL", key)
			s[1].Do("DEL", key)
			parent.delay.Store(int64(stall))
			<-ctx.Done()
			time.Sleep(stall - time.Nanosecond)
			if s.holder(2) != id {
				t.Error("the lease was released while the context was being canceled")
			}
			time.Sleep(time.Nanosecond)
			s.wantHolder(t, "")
			return nil
		})
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Do: %v, want ErrLeaseLost", err)
		}
	})
}

// The first request fails at once, and its retry hangs, as it does on a stale connection.
func TestReleaseIsResentWhileItsRetryHangs(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process(failFast)
		m := p.mutex()
		warmUp(t, m)
		id := lock(t, m).ID()
		began := time.Now()
		const overdue = 500 * ms
		for server := range s {
			p.intercept(server, func(redis.Cmder) bool {
				since := time.Since(began)
				if 0 < since && since < overdue {
					time.Sleep(5 * time.Second)
				}
				return since >= overdue
			})
		}
		go m.Unlock()
		time.Sleep(overdue)
		s.wantHolder(t, id)
		time.Sleep(100 * ms) // for the check
		s.wantHolder(t, "")
		time.Sleep(2 * ttl)
	})
}

// A hook delays the scripts of locks, so each is sent twice. One reply must end the release, or it
// would be retried until the lease has expired.
func TestReleaseThatIsSentTwiceEndsWithAReply(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		m := warlock.NewQuorumMutex(p.clients, key, time.Hour, warlock.QuorumPersistent())
		warmUp(t, m)
		lock(t, m)
		for _, client := range p.clients {
			client.AddHook(redistest.DelayLockReplies(1200 * ms))
		}
		if err := m.UnlockContext(t.Context()); err != nil {
			t.Error(err)
		}
		time.Sleep(10 * time.Second) // for the copies
		s.wantHolder(t, "")
		before := p.requests.Load()
		time.Sleep(time.Minute)
		if n := p.requests.Load() - before; n > 0 {
			t.Errorf("%d scripts were sent after the release had been answered", n)
		}
	})
}

// Unlike a vote, the reply to a release is of use however late it is.
func TestSlowReleaseTakesOneRoundTrip(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const roundTrip = 1200 * ms
		p := s.process()
		m := warlock.NewQuorumMutex(p.clients, key, time.Minute, warlock.QuorumPersistent())
		warmUp(t, m)
		lock(t, m)
		for _, link := range p.links {
			link.SetDelay(roundTrip / 2)
		}
		const limit = roundTrip + backoff.Max // after a second, the unlock polls for the outcome
		unlocked := start(t, m.UnlockContext)
		if err := locktest.WaitWithin(t, limit, unlocked, "the unlock returns"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute) // for the retries
	})
}

// A release with a short TTL has the pool checked early enough to be confirmed within its lease.
func TestShortLeasesAreReleasedOnStaleConnections(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const shortTTL = 480 * ms
		p := s.process()
		for _, link := range p.links {
			link.SetDelay(ms)
		}
		var mutexes []*warlock.Mutex
		for _, name := range []string{"a", "b", "c", "d", "e", "f"} {
			mutexes = append(mutexes,
				warlock.NewQuorumMutex(p.clients, name, shortTTL, warlock.QuorumPersistent()))
		}
		concurrently := func(call func(*warlock.Mutex, context.Context) error) {
			var results []<-chan error
			for _, m := range mutexes {
				results = append(results, locktest.Go(func() error { return call(m, t.Context()) }))
			}
			for _, result := range results {
				if err := <-result; err != nil {
					t.Error(err)
				}
			}
		}
		concurrently((*warlock.Mutex).LockContext)
		time.Sleep(100 * ms) // the servers will count as stalled, so they get no retries
		for _, link := range p.links {
			link.Silence()
		}
		concurrently((*warlock.Mutex).UnlockContext)
	})
}
