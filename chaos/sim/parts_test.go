package sim

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/chaos/judge"
)

// A call that queues a waiter behind several, and drops none that is dead, is a
// problem. A call that drops one is none, and nor is one that does not queue.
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
				call := []script{{keys, "of the waiter", 1}}
				for i := range fewWaiters {
					_, _ = s.redis.Mini.ZAdd("queue", float64(i), strconv.Itoa(i))
				}
				_, _ = s.redis.Mini.ZAdd("deadlines", float64(s.now().UnixMilli()-1), "of the dead")
				s.watchQueues(call)
				if c.queues {
					record := strconv.FormatInt(s.now().UnixMicro(), 10) + " 1000 1 0 1 w"
					s.redis.Mini.HSet("waiters", "of the waiter", record)
				}
				if c.drops {
					_, _ = s.redis.Mini.ZRem("deadlines", "of the dead")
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

// A failover excuses what was lost from a replica's longest lag before it. An
// address that moves loses nothing.
func TestFailoverExcusesFromItsLagBeforeOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(&Plan{TTL: time.Second, Sites: 1, Replicas: true, Lag: 300 * time.Millisecond})
		defer w.close()
		began := w.now()
		for _, f := range w.recordOfSite(Fault{Kind: Promote}) {
			if f.Start != began.Add(-300*time.Millisecond) || f.Effects&judge.MayLoseData == 0 {
				t.Errorf("a failover excuses from %v on, by %b", f.Start.Since(began), f.Effects)
			}
		}
		for _, f := range w.recordOfSite(Fault{Kind: Move}) {
			if f.Start != began || f.Effects&judge.MayLoseData != 0 {
				t.Errorf("a move excuses from %v on, by %b", f.Start.Since(began), f.Effects)
			}
		}
	})
}

// A server's clock that is set back lets the dead hold for longer, and for longer yet
// if it is set back again. The fault lasts as much longer.
func TestClockThatIsSetBackExcusesForAsLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(&Plan{TTL: time.Second, Sites: 1})
		defer w.close()
		for _, c := range []struct{ to, back time.Duration }{
			{time.Minute, 0}, {20 * time.Second, 40 * time.Second}, {-time.Second, 61 * time.Second},
		} {
			w.faults = nil
			w.happensToSite(Fault{Kind: Jump, By: c.to})
			var longest time.Duration
			for _, f := range w.faults {
				longest = max(longest, f.End.Since(w.now().Add(time.Second)))
				if f.Effects&judge.MayLoseData != 0 && f.End > w.now().Add(time.Second) {
					t.Error("it may lose data for longer")
				}
			}
			if want := max(0, c.back-time.Second); longest != want {
				t.Errorf("set to %v: delays for %v more, want %v", c.to, longest, want)
			}
		}
	})
}

// Seeds whose calls no judge knows an order of do not fail a search, unless they
// are many.
func TestUndecidedSeeds(t *testing.T) {
	undecided := judge.Violation{Judge: judge.Undecided}
	total := &Totals{Faults: make(map[string]int), Mishaps: make(map[string]int)}
	for seed := range uint64(100) {
		total.add(&Result{Seed: seed})
	}
	for seed := range uint64(2) {
		total.add(&Result{Seed: 100 + seed, Violations: []judge.Violation{undecided}})
	}
	if err := total.Err(); err != nil {
		t.Errorf("2 of 102 seeds are undecided: %v", err)
	}
	total.add(&Result{Seed: 200, Violations: []judge.Violation{undecided}})
	if err := total.Err(); err == nil {
		t.Error("3 of 103 seeds are undecided, and the search has not failed")
	}
	found := []judge.Violation{undecided, {Judge: "overlap"}}
	total = &Totals{Faults: make(map[string]int), Mishaps: make(map[string]int)}
	total.add(&Result{Violations: found})
	if total.Err() == nil || len(total.Failed) != 1 || len(total.Undecided) != 0 {
		t.Error("a seed with a violation does not fail the search")
	}
}
