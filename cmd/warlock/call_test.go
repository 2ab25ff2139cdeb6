package main

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A call is one invocation of warlock inside this process, usually in a synctest bubble.
//
// Its job is faked: "true" and "false" exit at once, and "sleep" exits when it
// receives from finish or the lease is lost.
type call struct {
	t              *testing.T
	args           []string
	stdout, stderr redistest.Log
	cancel         func()
	signals        chan os.Signal // set by run

	job    *job.Command // nil until the job starts
	lease  job.Lease
	finish chan job.Outcome

	done   chan struct{} // closed when status and took are set
	status int
	took   time.Duration
}

// sourceOf returns a source that can reach s only.
func sourceOf(s *redistest.Server, url string) connect.Source {
	env := map[string]string{"WARLOCK_REDIS": url}
	return connect.Source{Dial: s.Dial, Getenv: func(name string) string { return env[name] }}
}

// begin starts a call against s, and returns once it is blocked or has exited.
// The arguments are the words of line, followed by more.
func begin(t *testing.T, s *redistest.Server, line string, more ...string) *call {
	c := beginAt(t, sourceOf(s, urlOf(s)), line, more...)
	s.WaitIdle()
	return c
}

// beginAt starts a call on source, and returns at once.
func beginAt(t *testing.T, source connect.Source, line string, more ...string) *call {
	ctx, cancel := context.WithCancel(t.Context())
	c := &call{
		t: t, args: append(strings.Fields(line), more...), cancel: cancel,
		finish: make(chan job.Outcome, 1), done: make(chan struct{}),
	}
	s := &settings{source: source, runJob: c.runJob}
	s.notify = func(signals chan os.Signal, _ []os.Signal) { c.signals = signals }
	go func() {
		defer close(c.done)
		start := time.Now()
		c.status = s.execute(ctx, c.args, strings.NewReader(""), &c.stdout, &c.stderr)
		c.took = time.Since(start)
	}()
	t.Cleanup(func() {
		close(c.finish)
		<-c.done
	})
	return c
}

func (c *call) runJob(command job.Command, l job.Lease, _ chan os.Signal) (job.Outcome, error) {
	c.job, c.lease = &command, l
	switch command.Args[0] {
	case "true":
		return job.Outcome{}, nil
	case "false":
		return job.Outcome{Status: 1}, nil
	}
	select {
	case outcome := <-c.finish:
		return outcome, nil
	case <-l.Lost:
		return job.Outcome{Status: 143, LeaseEnded: true}, nil
	}
}

// wait waits for the call to exit, and checks its status.
func (c *call) wait(status int) *call {
	c.t.Helper()
	select {
	case <-c.done:
	case <-time.After(redistest.HangTimeout):
		c.t.Fatalf("%q did not exit; it wrote %q and %q", c.args, &c.stdout, &c.stderr)
	}
	if c.status != status {
		c.t.Errorf("%q: status %d, want %d; it wrote %q", c.args, c.status, status, &c.stderr)
	}
	return c
}

// after checks how long the call took.
func (c *call) after(d time.Duration) *call {
	c.t.Helper()
	return c.between(d, d)
}

// between checks how long the call took, if that depends on jitter or on polling.
func (c *call) between(least, most time.Duration) *call {
	c.t.Helper()
	if c.took < least || c.took > most {
		c.t.Errorf("%q took %v, want %v to %v", c.args, c.took, least, most)
	}
	return c
}

// prints checks the standard output, and that there is no standard error.
func (c *call) prints(pattern string) {
	c.t.Helper()
	c.wrote(pattern, "")
}

// reports checks the one line of standard error, and that there is no standard output.
func (c *call) reports(pattern string) {
	c.t.Helper()
	c.wrote("", "warlock: "+pattern+"\n")
}

// wrote checks both outputs. In a pattern, … stands for any text within a line.
func (c *call) wrote(stdout, stderr string) {
	c.t.Helper()
	for log, pattern := range map[*redistest.Log]string{&c.stdout: stdout, &c.stderr: stderr} {
		re := "^" + strings.ReplaceAll(regexp.QuoteMeta(pattern), "…", ".*") + "$"
		if !regexp.MustCompile(re).MatchString(log.String()) {
			c.t.Errorf("%q wrote\n%s\nwant\n%s", c.args, log, pattern)
		}
	}
}
