package lock

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The past of a lock that was used a moment ago.
var usedNow = RetentionStats{used: time.Unix(1_000_000, 0)}

// A lock is retained from its second use in a row on.
func TestPastOfALock(t *testing.T) {
	const keep = time.Second
	now := usedNow.used.Add(keep / 2)
	for name, c := range map[string]struct {
		past RetentionStats
		want bool
	}{
		"not used before":          {RetentionStats{}, false},
		"used a moment ago":        {usedNow, true},
		"used long ago":            {RetentionStats{used: now.Add(-keep)}, false},
		"cools down":               {RetentionStats{used: usedNow.used, cooled: now.Add(1)}, false},
		"has cooled down just now": {RetentionStats{used: usedNow.used, cooled: now}, true},
	} {
		if got := c.past.pays(now, keep); got != c.want {
			t.Errorf("%s: to retain it pays: %v, want %v", name, got, c.want)
		}
	}
}

// A lock that was recalled cools down. The pauses double, and recover.
func TestRecalledLockCoolsDown(t *testing.T) {
	p, now := usedNow, usedNow.used
	recall := func(uses int, want time.Duration) {
		t.Helper()
		now = now.Add(lastPause) // the last pause is over
		p.recalled(now, uses)
		if p.pays(now, lastPause) != (want == 0) || want > 0 && p.cooled != now.Add(want) {
			t.Errorf("after a recall it cools down for %v, want %v", p.cooled.Sub(now), want)
		}
	}
	recall(0, firstPause)
	recall(paid-1, 2*firstPause)
	p.recalled(now.Add(firstPause), 0) // while it cools down: it was not retained
	recall(1, 4*firstPause)
	recall(paid, 0)
	recall(0, 4*firstPause)
	p.kept(now)
	p.kept(now)
	recall(0, 2*firstPause)
	for range 20 {
		p.recalled(now.Add(lastPause), 0)
		now = now.Add(lastPause)
	}
	recall(0, lastPause)
}

// retained returns a lock that is idle.
func retained(t *testing.T, s *redistest.Server) *Lock {
	l := newLock(s.Client(), time.Minute, Options{Retention: time.Hour})
	for range 3 { // the second use opens the mailbox
		l.Lock(Write)
		l.Unlock(Write)
		s.WaitIdle()
	}
	if idle, _ := l.IdleSince(); idle.IsZero() {
		t.Fatal("the lock is not retained")
	}
	return l
}

// The tick of an idle lease, a recall, the end of the retention and a goroutine
// that locks may all come at one instant. The lease goes back once, or is used.
func TestEndsOfAnIdleLeaseAtOnce(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for range 100 {
			l := retained(t, s)
			g := l.grant
			var ends sync.WaitGroup
			for _, f := range []func(){
				func() { l.OnSignal(g.id, notify.Signal{}) },
				func() { g.lapse() },
				func() { l.expire(g) },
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
			if n := l.idles.Load(); n != 0 {
				t.Fatalf("%d leases are idle", n)
			}
		}
	})
}

// The holds under a retained lease have at most a token for each microsecond, apart
// from the first few.
func TestTokensDoNotRunAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &grant{mode: Write}
		g.tenure = tenure{first: 1000, last: 1000 + MaxHandOffs, known: time.Now()}
		g.hears = true
		for token := g.first; token < g.last; token++ {
			if token-g.first > fewTokens {
				if next, ok := g.tokenAfter(token); ok {
					t.Fatalf("token %d after %v", next-g.first, time.Since(g.known))
				}
				time.Sleep(time.Microsecond)
			}
			if next, ok := g.tokenAfter(token); !ok || next != token+1 {
				t.Fatalf("the token after %d is %d, %v", token, next, ok)
			}
		}
		time.Sleep(time.Second)
		if next, ok := g.tokenAfter(g.last); ok {
			t.Errorf("token %d is beyond the grant's last", next)
		}
	})
}
