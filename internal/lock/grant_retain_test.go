package lock

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// usedNow is the history of a lock that was just used.
var usedNow = RetentionStats{lastUsed: time.Unix(1_000_000, 0)}

// A lock is retained from its second use in a row on.
func TestWhenRetentionIsWorthwhile(t *testing.T) {
	const maxIdle = time.Second
	now := usedNow.lastUsed.Add(maxIdle / 2)
	for name, c := range map[string]struct {
		stats RetentionStats
		want  bool
	}{
		"never used":    {RetentionStats{}, false},
		"just used":     {usedNow, true},
		"used long ago": {RetentionStats{lastUsed: now.Add(-maxIdle)}, false},
		"cools down":    {RetentionStats{lastUsed: usedNow.lastUsed, cooldownEnd: now.Add(1)}, false},
		"cooled down":   {RetentionStats{lastUsed: usedNow.lastUsed, cooldownEnd: now}, true},
	} {
		if got := c.stats.worthwhile(now, maxIdle); got != c.want {
			t.Errorf("%s: worthwhile = %v, want %v", name, got, c.want)
		}
	}
}

// A lock that was recalled cools down. The cooldown doubles, and shrinks again.
func TestRecalledLockCoolsDown(t *testing.T) {
	p, now := usedNow, usedNow.lastUsed
	recall := func(uses int, want time.Duration) {
		t.Helper()
		now = now.Add(maxCooldown) // the last cooldown is over
		p.onRecalled(now, uses)
		retains := p.worthwhile(now, maxCooldown)
		if retains != (want == 0) || want > 0 && p.cooldownEnd != now.Add(want) {
			t.Errorf("after a recall it cools down for %v, want %v", p.cooldownEnd.Sub(now), want)
		}
	}
	recall(0, minCooldown)
	recall(minReuses-1, 2*minCooldown)
	p.onRecalled(now.Add(minCooldown), 0) // while it cools down: it was not retained
	recall(1, 4*minCooldown)
	recall(minReuses, 0)
	recall(0, 4*minCooldown)
	p.onExpired(now)
	p.onExpired(now)
	recall(0, 2*minCooldown)
	for range 20 {
		p.onRecalled(now.Add(maxCooldown), 0)
		now = now.Add(maxCooldown)
	}
	recall(0, maxCooldown)
}

// retained returns a Lock with an idle grant. It is a copy of an unused Lock,
// which must work because users may store *NewMutex(...) in a struct.
func retained(t *testing.T, s *redistest.Server) *Lock {
	l := new(*newLock(s.Client(), time.Minute, Settings{Retention: time.Hour}))
	for range 3 { // the second use starts the subscriber
		l.Lock(Write)
		l.Unlock(Write)
		s.WaitIdle()
	}
	if idle, _ := l.IdleSince(); idle.IsZero() {
		t.Fatal("the lock is not retained")
	}
	return l
}

// A renewal, a recall, the end of the retention and a new Lock call may all hit
// an idle grant at once. It must be released exactly once, or reused.
func TestEndsOfAnIdleLeaseAtOnce(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for range 20 {
			l := retained(t, s)
			g := l.state.grant
			var ends sync.WaitGroup
			for _, f := range []func(){
				func() { l.OnSignal(g.remote.ID, notify.Signal{}) },
				func() { g.releaseIfUnused() },
				func() { g.onIdleTimer() },
				func() { _ = l.Yield(t.Context()) },
				func() { l.Lock(Write); l.Unlock(Write) },
			} {
				ends.Go(f)
			}
			ends.Wait()
			if err := l.Yield(t.Context()); err != nil {
				t.Error(err)
			}
			s.WaitIdle()
			if id := s.Get("invoice:42"); id != "" {
				t.Fatalf("%s still has the lock", id)
			}
			if n := int(l.cfg.group.idleGrants.Load()); n != 0 {
				t.Fatalf("%d leases are idle", n)
			}
		}
	})
}

// Beyond the first few, a retained grant uses at most one token per microsecond.
func TestTokensDoNotRunAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &grant{mode: Write, firstHold: Hold{token: 1000}, lastToken: 1000 + MaxHandOffs}
		g.retention = &retentionState{received: time.Now()}
		for token := g.firstHold.token; token < g.lastToken; token++ {
			if token-g.firstHold.token > fewTokens {
				if next, ok := g.tokenAfter(token); ok {
					t.Fatalf("token %d after %v", next-g.firstHold.token, time.Since(g.retention.received))
				}
				time.Sleep(time.Microsecond)
			}
			if next, ok := g.tokenAfter(token); !ok || next != token+1 {
				t.Fatalf("the token after %d is %d, %v", token, next, ok)
			}
		}
		time.Sleep(time.Second)
		if next, ok := g.tokenAfter(g.lastToken); ok {
			t.Errorf("token %d is beyond the grant's last", next)
		}
	})
}
