package quorum_test

import (
	"sync"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// Tests of a key that only a minority of the servers have.

// Without the deciding server, a call cannot tell such a key from a holder's.
func TestKeyOnAMinorityIsReportedAsTheHolder(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.contender(t)
		s[0].Do("SET", key, "other", "PX", "1000")
		freeze(2, p)
		err := p.mutex(warlock.WithMaxWait(5 * ms)).LockContext(t.Context())
		wantBusy(t, err, warlock.ErrNotAcquired)
	})
}

// A process exits after a refused try, while the vote of a distant server is on its way back.
// For one TTL, others can lock only with both other servers.
func TestExitLeavesAVoteOnAMinority(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const trip = 100 * ms
		exiting, next := s.contender(t), s.contender(t)
		s[0].Do("SET", key, "other", "PX", "10")
		s[1].Do("SET", key, "other", "PX", "10")
		setRTT(0, ms, exiting) // or the try may be refused before the last request has left
		setRTT(2, trip, exiting)
		takes(t, ms, "the try", refused(exiting.TryLockContext))
		time.Sleep(trip / 2)
		vote, expires := s.holder(2), time.Now().Add(ttl)
		if vote == "" {
			t.Fatal("server 2 has not voted")
		}
		for _, link := range exiting.links {
			link.Down()
		}

		takes(t, 0, "Lock", next.LockContext)
		locktest.Unlock(t, next.Mutex)
		next.links[0].Down()
		time.Sleep(time.Until(expires) - time.Second)
		if locked := next.TryLock(); locked || s.holder(2) != vote {
			t.Fatalf("TryLock returned %v, and server 2 has %q", locked, s.holder(2))
		}
		time.Sleep(time.Until(expires) + ms)
		takes(t, 0, "Lock after the TTL", next.LockContext)
		locktest.Unlock(t, next.Mutex)
		time.Sleep(2 * ttl)
	})
}

// A process's first lock waits for each frozen server. WithMaxWait(0) leaves time for that, or
// a program that tries only once would never get the lock.
func TestNoWaitLeavesAFirstTryTimeForAMinority(t *testing.T) {
	for _, size := range []int{3, 5} {
		inBubble(t, func(t *testing.T, s servers) {
			s = s.grow(t, size)
			for _, state := range []string{"new", "used"} {
				p := s.process()
				for i, link := range p.links {
					link.SetDelay(ms)
					if i > size/2 {
						link.Freeze()
					}
				}
				m := warlock.NewQuorumMutex(p.clients, key, time.Minute).WithMaxWait(0)
				if locked, err := m.TryLockContext(t.Context()); !locked {
					t.Fatalf("on %d %s servers: %v", size, state, err)
				}
				m.Unlock()
			}
		})
	}
}

// Tries that begin during the process's first lock have time for a frozen server too.
func TestNoWaitLeavesLaterTriesTimeForAMinority(t *testing.T) {
	for frozen := range 3 {
		for _, delay := range []time.Duration{0, ms, 10 * ms, 300 * ms, 900 * ms} {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process()
				for _, link := range p.links {
					link.SetDelay(ms)
				}
				p.links[frozen].Freeze()
				var tries sync.WaitGroup
				for _, key := range []string{"a", "b", "c", "d", "e", "f"} {
					m := warlock.NewQuorumMutex(p.clients, key, time.Minute).WithMaxWait(0)
					tries.Go(func() {
						if locked, err := m.TryLockContext(t.Context()); !locked {
							t.Errorf("with server %d frozen and a delay of %v: %v", frozen, delay, err)
							return
						}
						m.Unlock()
					})
					time.Sleep(delay)
				}
				tries.Wait()
			})
		}
	}
}

// Tries whose limit is too short for that fail only until the process knows its servers.
func TestShortTriesGetPastAMinority(t *testing.T) {
	for frozen := range 3 {
		inBubble(t, func(t *testing.T, s servers) {
			warmUp(t, s.process().mutex())
			p := s.process()
			p.links[frozen].Freeze()
			m := p.mutex().WithMaxWait(250 * ms)
			for began := time.Now(); !m.TryLock(); time.Sleep(10 * ms) {
				if time.Since(began) > 3*time.Second {
					t.Fatalf("with server %d frozen, tries still fail", frozen)
				}
			}
			m.Unlock()
		})
	}
}
