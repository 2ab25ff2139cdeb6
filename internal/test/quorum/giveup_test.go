package quorum_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of what a call that gives up waits for, and what it leaves behind.

// A vote return that hangs does not hold up a call that gives up.
func TestLockDoesNotWaitForAVoteReturnPastItsDeadline(t *testing.T) {
	const timeout = 600 * ms
	for name, c := range map[string]struct {
		slow    []int
		retries int
		cleanup time.Duration // a try may wait that long for its vote to be returned
	}{
		"the vote comes first": {slow: []int{1, 2}},
		"the vote comes last":  {slow: []int{0}},
		"a try":                {slow: []int{1, 2}, retries: 2, cleanup: 100 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p, m := splitVotes(t, s, c.slow, warlock.WithRetry(c.retries, ttl))
				p.delay(0, redistest.IsVoteReturn, 2*time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				began := time.Now()
				wantBusy(t, m.LockContext(ctx), context.DeadlineExceeded)
				if took := time.Since(began); took > timeout+c.cleanup {
					t.Errorf("LockContext returned after %v", took)
				}
				time.Sleep(ttl)
			})
		})
	}
}

// A process may exit as soon as its canceled calls have returned, so the last one waits for the
// ballot and for the release.
func TestCanceledCallsLeaveNoVotes(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		m := s.distantProcess().mutex()
		for name, call := range map[string]func(context.Context) error{
			"waits": m.LockContext, "tries": refused(m.TryLockContext),
		} {
			for _, n := range []int{1, 8} {
				warmUp(t, m)
				ctx, began := cancelAfter(t, 15*ms), time.Now()
				var calls sync.WaitGroup
				for range n {
					calls.Go(func() {
						if err := call(ctx); !errors.Is(err, context.Canceled) {
							t.Errorf("%d %s: got %v, want context.Canceled", n, name, err)
						}
					})
				}
				calls.Wait()
				if took := time.Since(began); took != 40*ms {
					t.Errorf("%d %s took %v, want two round trips", n, name, took)
				}
				s.wantOnlyFences(t)
			}
		}
	})
}

// A process's first request takes 8 round trips, and begins with the servers' epochs. Whenever the
// call is canceled, no server has a vote for it once it has returned.
func TestACanceledFirstCallLeavesNoVotes(t *testing.T) {
	for d := 5 * ms; d < 160*ms; d += 10 * ms {
		t.Run(d.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				m := s.distantProcess().guardedMutex()
				if err := m.LockContext(cancelAfter(t, d)); !errors.Is(err, context.Canceled) {
					t.Fatalf("got %v, want context.Canceled", err)
				}
				for range 20 {
					s.wantHolder(t, "")
					time.Sleep(10 * ms)
				}
			})
		})
	}
}

// A request that was cut short is no sign that Redis is failing, so the next call waits too.
func TestASecondCanceledCallLeavesNoVotes(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		m := s.distantProcess().guardedMutex()
		for _, d := range []time.Duration{15 * ms, 55 * ms} {
			if err := m.LockContext(cancelAfter(t, d)); !errors.Is(err, context.Canceled) {
				t.Fatalf("got %v, want context.Canceled", err)
			}
			s.wantHolder(t, "")
			time.Sleep(time.Second)
		}
	})
}

// A ballot that wins after its call has left is not extended to the minimum hold.
func TestMinHoldSkipsACanceledCall(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.distantProcess()
		m := p.mutex(warlock.WithMinHold(time.Minute))
		warmUp(t, m)
		time.Sleep(time.Minute)
		for server := range s {
			p.intercept(server, func(cmd redis.Cmder) bool {
				if redistest.IsRenewal(cmd) {
					t.Error("a grant that nobody waited for was extended")
				}
				return true
			})
		}
		if locked, _ := m.TryLockContext(cancelAfter(t, 15*ms)); locked {
			t.Fatal("the try succeeds")
		}
		time.Sleep(time.Second) // it has waited only for a majority's release
		s.wantHolder(t, "")
	})
}
