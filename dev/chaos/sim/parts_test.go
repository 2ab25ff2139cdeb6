package sim

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A call that joins a long queue without pruning a dead waiter is a problem. A
// call that prunes one, or does not queue, is not.
func TestWatchQueues(t *testing.T) {
	for name, c := range map[string]struct {
		queues, drops bool
		problems      int
	}{
		"queues":           {true, false, 1},
		"queues and drops": {true, true, 0},
		"does not queue":   {false, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &world{plan: NewPlan(1), began: time.Now()}
				s := w.newServer(0)
				defer s.redis.Close()
				keys := []string{"lock", "fence", "queue", "waiters", "readers", "deadlines"}
				call := []script{{keys: keys, id: "waiter", requests: 1}}
				for i := range fewWaiters {
					_, _ = s.redis.Mini.ZAdd("queue", float64(i), strconv.Itoa(i))
				}
				_, _ = s.redis.Mini.ZAdd("deadlines", float64(s.now().UnixMilli()-1), "dead")
				s.watchQueues(call)
				if c.queues {
					record := strconv.FormatInt(s.now().UnixMicro(), 10) + " 1000 1 0 1 w"
					s.redis.Mini.HSet("waiters", "waiter", record)
				}
				if c.drops {
					_, _ = s.redis.Mini.ZRem("deadlines", "dead")
				}
				time.Sleep(time.Second)
				s.watchQueues(call)
				if len(w.problems) != c.problems {
					t.Errorf("the problems are %q, want %d", w.problems, c.problems)
				}
			})
		})
	}
}

// A failover exempts data loss from the longest replica lag before it. An address
// move loses nothing.
func TestFailoverExemptionCoversLag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(&Plan{TTL: time.Second, Sites: 1, Replicas: true,
			Lag: 300 * time.Millisecond})
		defer w.close()
		began := w.now()
		for _, f := range w.recordSiteFault(Fault{Kind: Promote}) {
			if f.Start != began.Add(-300*time.Millisecond) || f.Effects&checker.MayLoseData == 0 {
				t.Errorf("a failover starts at %v with effects %b", f.Start.Since(began), f.Effects)
			}
		}
		for _, f := range w.recordSiteFault(Fault{Kind: Move}) {
			if f.Start != began || f.Effects&checker.MayLoseData != 0 {
				t.Errorf("a move starts at %v with effects %b", f.Start.Since(began), f.Effects)
			}
		}
	})
}

// Setting a server's clock back prolongs dead holders' leases, cumulatively. The
// recorded fault lasts that much longer.
func TestClockSetBackExtendsExemption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(&Plan{TTL: time.Second, Sites: 1})
		defer w.close()
		for _, c := range []struct{ to, back time.Duration }{
			{time.Minute, 0}, {20 * time.Second, 40 * time.Second},
			{-time.Second, 61 * time.Second},
		} {
			w.faults = nil
			w.injectIntoSite(Fault{Kind: Jump, By: c.to})
			var longest time.Duration
			for _, f := range w.faults {
				longest = max(longest, f.End.Since(w.now().Add(time.Second)))
				if f.Effects&checker.MayLoseData != 0 && f.End > w.now().Add(time.Second) {
					t.Error("the data loss exemption lasts too long")
				}
			}
			if want := max(0, c.back-time.Second); longest != want {
				t.Errorf("set to %v: delays for %v more, want %v", c.to, longest, want)
			}
		}
	})
}

// A server that restarts empty loses the fences of its idle keys too.
func TestDataLossExemptsTheTokensOfIdleKeys(t *testing.T) {
	for kind, want := range map[Kind]int{Restart: 1, RestartEmpty: 0} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(&Plan{TTL: time.Second, Sites: 1})
			defer w.close()
			w.invariants.tokens[0] = w.serverOf(0).now().UnixMicro() // and the server has no fence
			w.injectIntoSite(Fault{Kind: kind, For: time.Second})
			time.Sleep(30 * time.Second)
			w.inspect(0)
			if got := w.invariants.broken; len(got) != want {
				t.Errorf("%v: got the violations %v, want %d", kind, got, want)
			}
		})
	}
}

// Undecided seeds fail a search only if there are many.
func TestUndecidedSeeds(t *testing.T) {
	undecided := checker.Violation{Checker: checker.Undecided}
	total := &Totals{Faults: make(map[string]int), FrameFaults: make(map[string]int)}
	for seed := range uint64(100) {
		total.add(&Result{Seed: seed})
	}
	for seed := range uint64(2) {
		total.add(&Result{Seed: 100 + seed, Violations: []checker.Violation{undecided}})
	}
	if err := total.Err(); err != nil {
		t.Errorf("2 of 102 seeds are undecided: %v", err)
	}
	total.add(&Result{Seed: 200, Violations: []checker.Violation{undecided}})
	if err := total.Err(); err == nil {
		t.Error("3 of 103 seeds are undecided, and the search has not failed")
	}
	found := []checker.Violation{undecided, {Checker: "overlap"}}
	total = &Totals{Faults: make(map[string]int), FrameFaults: make(map[string]int)}
	total.add(&Result{Violations: found})
	if total.Err() == nil || len(total.Failed) != 1 || len(total.Undecided) != 0 {
		t.Error("a seed with a violation does not fail the search")
	}
}

func TestExpiredShareIsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(&Plan{TTL: time.Second, Sites: 1})
		defer w.close()
		s := w.servers[0]
		s.setTime()
		m := s.redis.Mini
		if err := m.Set(w.keys[0], "warlock:readers"); err != nil {
			t.Fatal(err)
		}
		m.SetTTL(w.keys[0], time.Second)
		for id, left := range map[string]int64{"live": 1, "expired": -1} {
			if _, err := m.ZAdd(w.keyOf(0, "readers"), float64(s.now().UnixMilli()+left), id); err != nil {
				t.Fatal(err)
			}
		}
		if got := w.leaseServers(0); got["live"] == nil || got["expired"] != nil {
			t.Errorf("got %v, want only the live share", got)
		}
	})
}
