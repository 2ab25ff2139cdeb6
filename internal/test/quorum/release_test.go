package quorum_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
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

// Unlike a vote, the reply to a release counts however late it is. It also ends the retries.
func TestSlowReleaseSucceeds(t *testing.T) {
	const trip = 1200 * ms
	for name, slowDown := range map[string]func(*process){
		"a slow network": func(p *process) { p.setRTT(trip) },
		"a release that is sent twice": func(p *process) {
			for _, client := range p.clients {
				client.AddHook(redistest.DelayLockReplies(trip))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process()
				m := warlock.NewQuorumMutex(p.clients, key, time.Hour, warlock.QuorumPersistent())
				warmUp(t, m)
				lock(t, m)
				slowDown(p)
				takesAtMost(t, 2*trip, "Unlock", m.UnlockContext)
				time.Sleep(time.Minute) // for the copies
				s.wantHolder(t, "")
				p.requests.Store(0)
				time.Sleep(time.Minute)
				if n := p.requests.Load(); n > 0 {
					t.Errorf("%d scripts were sent after the release had been answered", n)
				}
			})
		})
	}
}
