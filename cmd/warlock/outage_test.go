//go:build unix

package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func unavailable(why string) string {
	return "warlock: Redis is unavailable; still waiting: " + why + "\n"
}

func available(after string) string {
	return "warlock: Redis is available again after " + after + "\n"
}

// eachWait runs test for each command that can wait, while the lock is held. The command
// sends a script at least once a second, and must succeed once the lock is free.
func eachWait(t *testing.T, test func(t *testing.T, s *redistest.Server, c *call)) {
	for _, line := range []string{"run --ttl 3s k -- true", "wait k"} {
		t.Run(line, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Do("SET", "k", "web", "PX", 86_400_000)
				// go-redis would add random pauses between its retries.
				c := beginAt(t, sourceOf(s, urlOf(s)+"&max_retries=-1"), line)
				t.Cleanup(c.cancel)
				time.Sleep(time.Minute)
				c.prints("")
				test(t, s, c)
				s.Do("DEL", "k")
				c.wait(0)
			})
		})
	}
}

// disturb calls begin, calls end after d, and gives the command time to notice.
func disturb(begin, end func(), d time.Duration) {
	begin()
	time.Sleep(d)
	end()
	time.Sleep(5 * time.Second)
}

func TestEachOutageIsReported(t *testing.T) {
	eachWait(t, func(t *testing.T, s *redistest.Server, c *call) {
		fail := func(text string) func() { return func() { s.Link.SetError(text) } }
		disturb(s.Link.Freeze, s.Link.Thaw, outageDelay-time.Millisecond)
		c.prints("")

		disturb(s.Link.Down, s.Link.Up, 10*time.Minute)
		want := unavailable("…connection refused") + available("…m…s")
		c.wrote("", want)

		disturb(s.Link.Freeze, s.Link.Thaw, 30*time.Second)
		want += unavailable("no response") + available("…s")
		c.wrote("", want)

		disturb(fail("LOADING Redis is loading"), fail(""), 30*time.Second)
		c.wrote("", want+unavailable("LOADING…")+available("…s"))
	})
}

// Redis recovers with a different error, and without its scripts. Only the error
// is a new cause.
func TestNewCauseIsReported(t *testing.T) {
	eachWait(t, func(t *testing.T, s *redistest.Server, c *call) {
		s.Link.SetError("LOADING Redis is loading")
		disturb(s.Link.Down, s.Link.Up, 30*time.Second)
		s.Do("SCRIPT", "FLUSH")
		s.Link.SetError("")
		time.Sleep(5 * time.Second)
		c.wrote("", unavailable("…")+unavailable("LOADING…")+available("…s"))
	})
}

func TestHangFromTheStartIsReported(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.Freeze()
		c := begin(t, s, "run k -- true")
		time.Sleep(outageDelay)
		s.WaitIdle()
		c.wrote("", unavailable("no response"))
		s.Link.Thaw()
		c.wait(0).wrote("", unavailable("no response")+available("2s"))
	})
}

// A full server refuses acquisitions. Releases and renewals succeed, but are not
// a recovery.
func TestPartialOutage(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", "k", "web", "PX", 86_400_000)
		c := begin(t, s, "run --ttl 3s a k -- true")
		s.Do("CONFIG", "SET", "maxmemory", 1)
		time.Sleep(time.Minute)
		c.wrote("", unavailable("OOM…"))
		s.Do("CONFIG", "SET", "maxmemory", 0)
		s.Do("DEL", "k")
		c.wait(0).wrote("", unavailable("OOM…")+available("…s"))
	})
}

func TestReportsAreRateLimited(t *testing.T) {
	eachWait(t, func(t *testing.T, s *redistest.Server, c *call) {
		for range 60 { // 10 minutes
			disturb(s.Link.Freeze, s.Link.Thaw, 5*time.Second)
		}
		// The first five, and one for each full minute after the first report.
		c.wrote("", strings.Repeat(unavailable("…")+available("…s"), reportBurst+9))
	})
}

func TestStandbySurvivesARotation(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setPassword(s, "old")
		leader, file := hold(t, s, "k", "web"), fileOf(t, "old")
		standby := begin(t, s, "run k --user app --password-file", file, "--", "true")
		wantLock(t, s, "k", 1, 1)

		savePassword(t, file, "new ")
		setPassword(s, "new")
		time.Sleep(time.Minute)
		want := unavailable("WRONGPASS… (the password begins or ends with a space)")
		standby.wrote("", want)

		savePassword(t, file, "new")
		leader.Unlock()
		standby.wait(0).wrote("", want+available("…s"))
	})
}

func TestWaitSurvivesARotation(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setPassword(s, "old")
		holder, file := hold(t, s, "k", "web"), fileOf(t, "old")
		waiter := begin(t, s, "wait k --user app --password-file", file)
		time.Sleep(time.Second)
		setPassword(s, "new")
		time.Sleep(time.Minute)
		want := unavailable("…WRONGPASS…")
		waiter.wrote("", want)

		// A password that has never worked is not retried.
		begin(t, s, "wait k --user app --password-file", file).wait(exitUnavailable).after(0)

		savePassword(t, file, "new")
		holder.Unlock()
		waiter.wait(0).wrote("", want+available("…s"))
	})
}

// setPassword sets the password of the user app, and closes that user's connections.
func setPassword(s *redistest.Server, password string) {
	s.Do("ACL", "SETUSER", "app", "reset", "on", ">"+password, "~*", "&*", "+@all")
	s.Do("CLIENT", "KILL", "USER", "app")
}

// savePassword writes a password file, and lets a minute pass.
func savePassword(t *testing.T, file, password string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(password), 0o600); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Minute)
}
