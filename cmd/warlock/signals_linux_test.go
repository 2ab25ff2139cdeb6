package main

import (
	"os"
	"syscall"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// brokenPipe returns a pipe whose reader has gone.
func brokenPipe(t *testing.T) *os.File {
	t.Helper()
	syscall.ForkLock.RLock() // a child that is being forked would keep the reader open
	defer syscall.ForkLock.RUnlock()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	t.Cleanup(func() { w.Close() })
	return w
}

func TestBrokenPipe(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	hold(t, s, "busy", "web")
	for _, c := range []struct {
		args   []string
		status int
	}{
		{[]string{"run", "--log", "--ttl", "10m", "k", "--", "sh", "-c", "exit 3"}, 3},
		{[]string{"run", "--ttl", "10m", "j", "--", "sh", "-c", "echo; exit 3"}, 141},
		{[]string{"run", "--try", "busy", "--", "true"}, exitTimeout},
		{[]string{"run", "--nonsense"}, exitUsage},
		{[]string{"ls"}, -1}, // it dies of the signal
	} {
		cmd, pipe := command(s, c.args...), brokenPipe(t)
		cmd.Stdout, cmd.Stderr = pipe, pipe
		child.Start(t, cmd).WantExit(c.status)
	}
}

func TestSignalsToProcessOne(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	hold(t, s, "k", "web")
	for _, c := range []struct {
		args   []string
		ready  string
		signal syscall.Signal
		status int
	}{
		{[]string{"wait", "--log", "k"}, "not free", syscall.SIGTERM, 143},
		{[]string{"wait", "--log", "k"}, "not free", syscall.SIGINT, 130},
		{[]string{"top", "--json"}, "locks", syscall.SIGTERM, 143},
		{[]string{"serve", "--listen", "127.0.0.1:0"}, "Listening", syscall.SIGTERM, 0},
		{[]string{"serve", "--listen", "127.0.0.1:0"}, "Listening", syscall.SIGHUP, 129},
		{[]string{"run", "--ttl", "10m", "free", "--", "sh", "-c",
			"trap 'exit 3' TERM; echo ready; while :; do sleep 0.1; done"},
			"ready", syscall.SIGTERM, 3},
	} {
		cmd := command(s, c.args...)
		cmd.SysProcAttr = pidNamespace(t)
		p := child.Start(t, cmd)
		p.Await(c.ready)
		p.Signal(c.signal)
		p.WantExit(c.status)
	}
}
