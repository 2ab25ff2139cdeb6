//go:build unix

package main

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Runs that name their keys in either order run one after another, with no gaps
// and no output, however long they wait.
func TestRunsTakeTurns(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		var calls []*call
		for range 5 {
			calls = append(calls, begin(t, s, "run a b -- sleep"), begin(t, s, "run b a -- sleep"))
		}
		for i, c := range calls {
			time.Sleep(time.Second)
			s.WaitIdle()
			if slices.ContainsFunc(calls[i+1:], func(c *call) bool { return c.job != nil }) {
				t.Fatalf("a later job overlaps job %d", i)
			}
			c.finish <- job.Outcome{}
			c.wait(0).after(time.Duration(i+1) * time.Second).prints("")
		}
	})
}

func TestRunOnBusyLock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k", "web")
		const busy = `lock not acquired…"k"…held by web…`
		for flags, wait := range map[string]time.Duration{
			"--try": 0, "--wait 0s": 0, "--wait 5s": 5 * time.Second, "--shared --try": 0,
		} {
			begin(t, s, "run k "+flags+" -- true").wait(exitTimeout).after(wait).reports(busy)
			begin(t, s, "run k --quiet "+flags+" -- true").wait(exitTimeout).prints("")
			begin(t, s, "run a k "+flags+" -- true").wait(exitTimeout).after(wait)
			wantLock(t, s, "a", 0, 0)
			wantLock(t, s, "k", 1, 0)
		}
		begin(t, s, "run --try --conflict-exit-code 0 k -- false").wait(0).reports(busy)
		begin(t, s, "run --try --conflict-exit-code 255 k -- false").wait(255).reports(busy)
		begin(t, s, "run --try --conflict-exit-code 0 free -- false").wait(1).prints("")
	})
}

func TestJobEnvironmentAndLease(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m, start := hold(t, s, "b", "web"), time.Now()
		c := begin(t, s, "run --owner cron@db-1 --kill-after 3s b a b -- sleep 5")
		time.Sleep(time.Second)
		m.Unlock()
		s.WaitIdle()
		a, b := inspect(t, s, "a"), inspect(t, s, "b")
		want := []string{
			"WARLOCK_KEY=b\na",
			"WARLOCK_ID=" + b.Holders[0].ID + "\n" + a.Holders[0].ID,
			fmt.Sprintf("WARLOCK_FENCE=%d\n%d", b.Fence, a.Fence),
		}
		if got := c.job.Env[len(c.job.Env)-len(want):]; !slices.Equal(got, want) {
			t.Errorf("the environment ends with %q, want %q", got, want)
		}
		if a.Holders[0].Owner != "cron@db-1" || c.job.Grace != 3*time.Second {
			t.Errorf("owner %q, grace %v", a.Holders[0].Owner, c.job.Grace)
		}
		// The default TTL, minus the library's margin for clock drift.
		const valid = 10*time.Second - 102*time.Millisecond
		if got := c.lease.Deadline().Sub(start); got != valid || c.lease.TTL != 10*time.Second {
			t.Errorf("the lease is valid for %v, TTL %v; want %v", got, c.lease.TTL, valid)
		}
		c.job.OnLeftovers(job.Leftovers{Processes: "sleep (7)", Signaled: true})
		c.reports(`holding lock "b", "a" until these processes exit: sleep (7)`)
	})
}

func TestShared(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "run --shared k -- sleep")
		begin(t, s, "run --shared --try k -- true").wait(0)
		begin(t, s, "run --shared k -- true").wait(0).after(0)
		begin(t, s, "run --try k -- true").wait(exitTimeout)
		c.finish <- job.Outcome{}
		c.wait(0)
		wantLock(t, s, "k", 0, 0)
	})
}

func TestMax(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		first := begin(t, s, "run --max 2 --owner web k -- sleep")
		begin(t, s, "run --max 2 --owner web k -- sleep")
		const busy = `lock not acquired …(acquire "k"): ` +
			`2 of 2 permits are held; a permit is held by web…`
		begin(t, s, "run --max 2 --try k -- true").wait(exitTimeout).after(0).reports(busy)
		begin(t, s, "run --max 2 --wait 1s b k -- true").wait(exitTimeout).after(time.Second).
			reports(busy)
		wantLock(t, s, "b", 0, 0)
		begin(t, s, "run --max 3 --try k -- true").wait(0)

		next := begin(t, s, "run --max 2 k -- true")
		wantLock(t, s, "k", 2, 1)
		first.finish <- job.Outcome{}
		next.wait(0).after(0).prints("")
		wantLock(t, s, "k", 1, 0)
	})
}

// All keys share one --wait.
func TestWaitForSeveralKeys(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		a := hold(t, s, "a", "web")
		hold(t, s, "b", "web")
		c := begin(t, s, "run --wait 5s a b -- true")
		time.Sleep(2 * time.Second)
		a.Unlock()
		c.wait(exitTimeout).after(5 * time.Second)
		c.reports(`lock not acquired …"b"…held by web…`)
		wantLock(t, s, "a", 0, 0)
	})
}

// eachKind runs test with the flags for a lock, a shared lock and a permit.
func eachKind(t *testing.T, test func(t *testing.T, s *redistest.Server, run string)) {
	for _, run := range []string{"run", "run --shared", "run --max 1"} {
		t.Run(run, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, run) })
		})
	}
}

func TestLockIsBroken(t *testing.T) {
	eachKind(t, func(t *testing.T, s *redistest.Server, run string) {
		c := begin(t, s, run+" --ttl 12s k -- sleep")
		begin(t, s, "break k --yes").wait(0)
		next := hold(t, s, "k", "web")
		c.wait(exitLost).between(0, 4*time.Second) // a third of the TTL
		c.reports(`…lease lost…"k"…; the command was terminated`)
		if s.Get("k") != next.Lease().ID() {
			t.Error("the next holder lost its lock")
		}
	})
}

// The job ends by itself before a renewal notices the loss.
func TestReleaseFindsTheLockLost(t *testing.T) {
	eachKind(t, func(t *testing.T, s *redistest.Server, run string) {
		c := begin(t, s, run+" k -- sleep")
		begin(t, s, "release k", inspect(t, s, "k").Holders[0].ID).wait(0)
		c.finish <- job.Outcome{Status: 3}
		c.wait(exitLost).after(0)
		c.reports("…lease lost…; the command had already ended, with status 3")
	})
}

func TestNoStartWithoutAllLocks(t *testing.T) {
	eachKind(t, func(t *testing.T, s *redistest.Server, run string) {
		hold(t, s, "b", "web")
		c := begin(t, s, run+" --ttl 12s a b -- true")
		begin(t, s, "break a --yes").wait(0)
		c.wait(exitLost).between(0, 4*time.Second) // a third of the TTL
		c.reports(`…lease lost…"a"…; the command was not started`)
		if c.job != nil {
			t.Error("the job ran without its first lock")
		}
		wantLock(t, s, "b", 1, 0)
	})
}

func TestSignalEndsTheWait(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k", "web")
		c := begin(t, s, "run a k -- true")
		c.signals <- syscall.SIGWINCH
		wantLock(t, s, "k", 1, 1)
		c.signals <- syscall.SIGTERM
		c.wait(143).after(0).prints("")
		wantLock(t, s, "a", 0, 0)
		wantLock(t, s, "k", 1, 0)
	})
}

// Redis stops just as a job ends. The run waits a second for all releases, and keeps the status.
func TestUnconfirmedReleaseKeepsTheStatus(t *testing.T) {
	const unconfirmed = `"a", "b", "c": Redis did not confirm the release; it will expire within 10s`
	for name, stop := range map[string]func(*redistest.Server){
		"hangs": (*redistest.Server).Pause, "is gone": (*redistest.Server).Kill,
	} {
		t.Run(name, func(t *testing.T) {
			eachKind(t, func(t *testing.T, s *redistest.Server, run string) {
				c := begin(t, s, run+" a b c -- sleep")
				stop(s)
				c.finish <- job.Outcome{}
				c.wait(0).after(time.Second).reports("…" + unconfirmed)
			})
		})
	}
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "run --min-hold 50m a b c -- sleep")
		s.Pause()
		c.finish <- job.Outcome{Status: 3}
		c.wait(3).after(time.Second).reports("…" + unconfirmed + ", or when its minimum hold ends")
	})
}

// A slow Redis still gets every release, and a lost lock still changes the status.
func TestLocksAreReleasedTogether(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "run other -- true").wait(0) // loads the scripts
		keys := strings.Fields("a b c d e f g h i j k l")
		c := begin(t, s, "run "+strings.Join(keys, " ")+" -- sleep")
		s.Do("DEL", "f")
		s.Link.SetDelay(75 * time.Millisecond)
		c.finish <- job.Outcome{}
		c.wait(exitLost).between(0, time.Second).reports(`…lease lost…"f"…, with status 0`)
		for _, key := range keys {
			wantLock(t, s, key, 0, 0)
		}
	})
}

func TestRejectedReleaseIsExplained(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "run k -- sleep")
		s.Link.SetError("MISCONF the disk is full")
		c.finish <- job.Outcome{}
		c.wait(0).reports(`lock "k": Redis did not confirm the release (MISCONF…); …`)
	})
}

// Nor does a run wait longer to release the locks that it held while it waited for another.
func TestSignalEndsTheWaitWhileRedisHangs(t *testing.T) {
	for _, run := range []string{"run", "run --min-hold 50m"} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			hold(t, s, "k", "web")
			c := begin(t, s, run+" --ttl 30s a k -- true")
			s.Pause()
			c.signals <- syscall.SIGTERM
			c.wait(143).between(time.Second, 2*time.Second).
				reports("…Redis did not confirm the release…")
		})
	}
}

// The command's status is passed on silently, even if warlock has a meaning for it.
func TestEveryStatusIsPassedOn(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, status := range []int{
			exitNo, exitUsage, exitUnavailable, exitLost, exitOutput, exitTimeout, exitNotFound,
		} {
			c := begin(t, s, "run k -- sleep")
			c.finish <- job.Outcome{Status: status}
			c.wait(status).prints("")
		}
	})
}

func TestJobTerminatedByLeaseExpiry(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "run k -- sleep")
		c.finish <- job.Outcome{LeaseEnded: true}
		c.wait(exitLost).reports(`lock "k": the lease was about to expire, ` +
			`because no renewal was confirmed in time; the command was terminated`)
	})
}

// A permanent error ends a run at once, even without --try.
func TestRunPermanentError(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("LPUSH", "list", "x")
		begin(t, s, "run list -- true").wait(exitUnavailable).after(0).reports("…not a lock…")

		s.Link.SetError("WRONGPASS invalid username-password pair")
		c := begin(t, s, "run k --password-file", fileOf(t, "wr0ng "), "--", "true")
		c.wait(exitUnavailable).after(0)
		c.reports("…WRONGPASS… (the password begins or ends with a space)")
		if strings.Contains(c.stderr.String(), "wr0ng") {
			t.Errorf("the password is in %q", &c.stderr)
		}
	})
}

func TestLog(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := hold(t, s, "k", "web")
		c := begin(t, s, "run --log k -- true")
		time.Sleep(time.Second)
		m.Unlock()
		c.wait(0).wrote("", `…msg="lock waiting" key=k
…msg="lock acquired" key=k mode=write wait=1s fence=… before=web
…msg="lock released" key=k held=0s
`)
	})
}

// inside starts a call in the environment of c's job.
func (c *call) inside(s *redistest.Server, line string) *call {
	env := map[string]string{"WARLOCK_REDIS": urlOf(s)}
	for _, pair := range c.job.Env {
		if name, value, _ := strings.Cut(pair, "="); name == "WARLOCK_ID" || name == outerVariable {
			env[name] = value
		}
	}
	source := connect.Source{Dial: s.Dial, Getenv: func(name string) string { return env[name] }}
	defer s.WaitIdle()
	return beginAt(c.t, source, line)
}

func TestNestedRun(t *testing.T) {
	eachKind(t, func(t *testing.T, s *redistest.Server, run string) {
		const why = "this command was started by the warlock run that holds it…"
		outer := begin(t, s, run+" a k -- sleep")
		outer.inside(s, "run --try k -- true").wait(exitTimeout).after(0).reports("…; " + why)
		outer.inside(s, "run --try --quiet k -- true").wait(exitTimeout).prints("")

		middle := outer.inside(s, "run other -- sleep")
		waiting := []*call{
			outer.inside(s, "run k -- true"), middle.inside(s, "run k -- true"),
			outer.inside(s, "wait k"),
		}
		for _, c := range waiting {
			c.reports(`the wait for "k" may never end: ` + why)
		}
		// They still wait, since the outer command may have started them as daemons.
		outer.finish <- job.Outcome{}
		for _, c := range waiting {
			c.wait(0).reports(`the wait for "k" may never end: ` + why)
		}
	})
}

// There is no warning if the nested run does not wait, or waits for someone else.
func TestHarmlessNesting(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, run := range []string{"run --shared a", "run --max 2 b"} {
			begin(t, s, run+" -- sleep").inside(s, run+" -- true").wait(0).prints("")
		}
		hold(t, s, "k", "web")
		c := begin(t, s, "run c -- sleep").inside(s, "run k -- true")
		c.signals <- syscall.SIGTERM
		c.wait(143).prints("")
	})
}

func TestHidePasswords(t *testing.T) {
	for arg, want := range map[string]string{
		"redis://:SECRET123@db":                "redis://xxxxxxxxxx@db",
		"--redis=redis://jane:SECRET123@db/1":  "--redis=redis://xxxxxxxxxxxxxx@db/1",
		"rediss://:SECRET123@x/y@a,b?c=d":      "rediss://xxxxxxxxxxxxxx@a,b?c=d",
		"redis://db?master=m&password=SECRET1": "redis://xxxxxxxxxxxxxxxxxxxxxxxxxxxx",
		"redis://db":                           "redis://db",
		"a@b":                                  "a@b",
		"invoice:42":                           "invoice:42",
		"":                                     "",
	} {
		// String literals are read-only, unlike real arguments, so clone this one.
		args := []string{"warlock", strings.Clone(arg), "--", arg}
		kept := hidePasswords(args)
		if !slices.Equal(kept, []string{"warlock", arg, "--", arg}) {
			t.Errorf("kept: %q", kept)
		}
		if !slices.Equal(args, []string{"warlock", want, "--", arg}) {
			t.Errorf("%q is shown as %q", arg, args)
		}
	}
}
