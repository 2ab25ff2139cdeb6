//go:build unix

package main

import (
	"strings"
	"syscall"
	"testing"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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
