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
		disturb(s.Link.Freeze, s.Link.Thaw, time.Second)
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

func TestReportsAreRateLimited(t *testing.T) {
	eachWait(t, func(t *testing.T, s *redistest.Server, c *call) {
		for range 60 { // 10 minutes
			disturb(s.Link.Freeze, s.Link.Thaw, 5*time.Second)
		}
		if n := strings.Count(c.stderr.String(), "unavailable"); n < 2 || n > 20 {
			t.Errorf("%d of 60 outages were reported", n)
		}
	})
}

func TestWaitsSurviveAPasswordRotation(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		setPassword(s, "old")
		leader, file := hold(t, s, "k", "web"), fileOf(t, "old")
		login := "--user app --password-file " + file
		waiting := []*call{begin(t, s, login+" run k -- true"), begin(t, s, login+" wait k")}
		wantLock(t, s, "k", 1, 1)
		setPassword(s, "new")
		time.Sleep(time.Minute)

		// A password that has never worked is not retried.
		begin(t, s, login+" wait k").wait(exitUnavailable).after(0)

		if err := os.WriteFile(file, []byte("new"), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		leader.Unlock()
		for _, c := range waiting {
			c.wait(0).wrote("", unavailable("…WRONGPASS…")+available("…s"))
		}
	})
}

// setPassword sets the password of the user app, and closes that user's connections.
func setPassword(s *redistest.Server, password string) {
	s.Do("ACL", "SETUSER", "app", "reset", "on", ">"+password, "~*", "&*", "+@all")
	s.Do("CLIENT", "KILL", "USER", "app")
}

func TestRedisIsDown(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Kill()
		// go-redis would add random pauses between its retries.
		at := func(line string) *call {
			return beginAt(t, sourceOf(s, urlOf(s)+"&max_retries=-1"), line)
		}
		for _, line := range []string{"run --wait 1s k -- true", "wait --wait 1s k"} {
			at(line).wait(exitUnavailable).between(time.Second, 2*time.Second)
		}
		at("run --try k -- true").wait(exitUnavailable).reports("…connection refused…")

		waiting := []*call{at("run --quiet k -- true"), at("wait k")}
		time.Sleep(time.Minute)
		s.Restart()
		for _, c := range waiting {
			c.wait(0).wrote("", unavailable("…connection refused")+available("…s"))
		}
	})
}
