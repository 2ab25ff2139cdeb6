//go:build unix

package main

import (
	"syscall"
	"testing"
	"time"

	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestMinHold(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "run --min-hold 700ms k -- sleep")
		time.Sleep(200 * time.Millisecond)
		c.finish <- job.Outcome{}
		c.wait(0).after(200 * time.Millisecond)
		if got := s.TTL("k"); got != 500*time.Millisecond {
			t.Errorf("the lock stays held for %v, want 500ms", got)
		}
	})
}

// A run that starts no command must release its locks, or other machines would
// skip the job.
func TestMinHoldWithoutACommand(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const run = "run --min-hold 50m a "
		wantReleased := func(c *call, status int) {
			t.Helper()
			c.wait(status)
			wantLock(t, s, "a", 0, 0)
		}
		hold(t, s, "busy", "web")
		wantReleased(begin(t, s, run+"busy --try -- true"), exitTimeout)
		wantReleased(begin(t, s, run+"busy --shared --wait 30s -- true"), exitTimeout)

		c := begin(t, s, run+"busy -- true")
		c.signals <- syscall.SIGTERM
		wantReleased(c, 143)

		c = begin(t, s, run+"b busy -- true")
		begin(t, s, "break b --yes").wait(0)
		wantReleased(c, exitLost)

		c = begin(t, s, run+"-- sleep")
		c.finish <- job.Outcome{NotStarted: true, LeaseEnded: true}
		wantReleased(c, exitLost)
		c.reports(`lock "a": …; the command was not started`)
	})
}

// The hold of every key counts from the start of the job, whether it is longer than the TTL or not.
func TestMinHoldBeginsWithAllKeys(t *testing.T) {
	for _, minHold := range []time.Duration{23 * time.Hour, defaultTTL - time.Second} {
		eachMode(t, func(t *testing.T, s *redistest.Server, run string) {
			b := hold(t, s, "b", "web")
			c := begin(t, s, run+" --min-hold "+minHold.String()+" a b -- sleep")
			time.Sleep(2 * time.Second)
			if got := s.TTL("a"); got > defaultTTL {
				t.Errorf("a crash during the wait would leave the key for %v", got)
			}
			b.Unlock()
			s.WaitIdle()
			if got := min(s.TTL("a"), s.TTL("b")); c.job == nil || got < minHold {
				t.Errorf("a crash of the job would leave a key for only %v", got)
			}
			time.Sleep(time.Second)
			c.finish <- job.Outcome{}
			c.wait(0).prints("")
			if a, b := s.TTL("a"), s.TTL("b"); a != minHold-time.Second || b != a {
				t.Errorf("a second into a hold of %v, the keys last %v and %v", minHold, a, b)
			}
		})
	}
}

// eachMode runs test with the flags for a lock and a shared lock.
func eachMode(t *testing.T, test func(t *testing.T, s *redistest.Server, run string)) {
	for _, run := range []string{"run", "run --shared"} {
		t.Run(run, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, run) })
		})
	}
}

// afterGrant injects f into each script that is sent while the key k exists, until stop is called.
func afterGrant(s *redistest.Server, f redistest.Fault) (stop func()) {
	s.Link.InjectFaults(func(int) redistest.Fault {
		if s.Get("k") == "" {
			return redistest.NoFault
		}
		return f
	})
	return func() { s.Link.InjectFaults(nil) }
}

// Redis runs the request of a try, but the run gets no reply and exits.
func TestMinHoldSkipsAFailedTry(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "run other -- true").wait(0) // loads the scripts
		// The first requests only prepare the client.
		for request, granted := 1, false; !granted; request++ {
			s.Link.InjectFaults(func(n int) redistest.Fault {
				switch {
				case n < request:
					return redistest.NoFault
				case n == request:
					return redistest.Unanswered
				}
				return redistest.Dropped
			})
			c := begin(t, s, "run --try --min-hold 23h k -- true")
			granted = s.Get("k") != ""
			if got := s.TTL("k"); got > defaultTTL {
				t.Fatalf("the key lasts %v, although no job has started", got)
			}
			c.wait(exitUnavailable)
		}
	})
}

// A run that has its keys does not give up on their extension, which Redis may have performed.
func TestMinHoldBeginsAfterAShortOutage(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		stop := afterGrant(s, redistest.ProxyError)
		c := begin(t, s, "run --try --min-hold 23h k -- true")
		time.Sleep(4 * time.Second)
		if c.job != nil {
			t.Error("the job has started before Redis confirmed its hold")
		}
		stop()
		c.wait(0).between(4*time.Second, 5*time.Second)
		if got := s.TTL("k"); got != 23*time.Hour {
			t.Errorf("the key lasts %v", got)
		}
	})
}

func TestNoStartWithoutTheMinHold(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const run = "run --min-hold 23h k -- true"
		afterGrant(s, redistest.Dropped)
		begin(t, s, run).wait(exitLost).between(9*time.Second, defaultTTL).
			reports("…lease lost…; the command was not started")
		time.Sleep(time.Second)

		stop := afterGrant(s, redistest.ProxyError)
		c := begin(t, s, run)
		stop()
		c.signals <- syscall.SIGTERM
		c.wait(143).after(0)
		wantLock(t, s, "k", 0, 0)

		afterGrant(s, redistest.ProxyError)
		c = begin(t, s, run)
		stop()
		s.Do("DEL", "k")
		c.wait(exitLost).reports(`…lease lost…"k"…; the command was not started`)
	})
}

// The hold outlasts an outage, and does not keep the run from noticing that it has lost the lock.
func TestMinHoldOfALostLock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "run --ttl 12s --min-hold 23h k -- sleep")
		begin(t, s, "break k --yes").wait(0)
		c.wait(exitLost).between(0, 4*time.Second) // a third of the TTL

		c = begin(t, s, "run --min-hold 23h k -- sleep")
		s.Link.Down()
		c.wait(exitLost)
		s.Link.Up()
		time.Sleep(time.Minute)
		if got := s.TTL("k"); got < 22*time.Hour {
			t.Errorf("after the outage, the key lasts %v", got)
		}
	})
}

// A holder that has crashed looks like one that runs, apart from its long lease.
func TestMinHoldOfACrashedJobIsExplained(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "run --owner cron --min-hold 23h k -- sleep")
		begin(t, s, "show k").wait(0).prints(
			"k: held…\n\nHOLDER…\ncron…\n" + longLease + redisLine)
		for _, flag := range []string{"--try", "--wait 1s"} {
			begin(t, s, "run "+flag+" k -- true").wait(exitTimeout).
				reports(`…held by cron…may be a minimum hold…"warlock break" ends it`)
		}

		begin(t, s, "run --owner cron plain -- sleep")
		begin(t, s, "show plain").wait(0).prints(
			"plain: held…\n\nHOLDER…\ncron…\n" + redisLine)
		begin(t, s, "run --try plain -- true").wait(exitTimeout).reports("…lease has 10.0 s left")
	})
}
