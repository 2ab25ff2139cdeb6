//go:build unix

package main

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"
	"golang.org/x/term"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A terminal is a pseudo-terminal with a process that leads its session.
type terminal struct {
	*child.Process
	t      *testing.T
	keys   *os.File // master side: writes keystrokes and reads the screen
	tty    *os.File // the process's side
	before *term.State
	screen redistest.Log
	seen   int // bytes of screen that shows has consumed
}

const (
	controlC = "\x03"
	controlD = "\x04"
	controlZ = "\x1a"
)

func inTerminal(t *testing.T, cmd *exec.Cmd) *terminal {
	t.Helper()
	keys, tty, err := pty.Open()
	if err != nil {
		t.Skipf("cannot open a terminal: %v", err)
	}
	x := &terminal{t: t, keys: keys, tty: tty}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the terminal received %q", &x.screen)
		}
		tty.Close()
		keys.Close()
	})
	if err := pty.Setsize(keys, &pty.Winsize{Cols: 100, Rows: 16}); err != nil {
		t.Fatal(err)
	}
	if x.before, err = term.GetState(int(tty.Fd())); err != nil {
		t.Fatal(err)
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	x.Process = child.Start(t, cmd)
	go func() { _, _ = io.Copy(&x.screen, keys) }() // until the terminal is closed
	return x
}

// shows waits for text to appear on the terminal after the previous match.
func (x *terminal) shows(text string) {
	x.t.Helper()
	redistest.Eventually(x.t, func() bool { return x.consume(text) }, "the terminal shows %q", text)
}

func (x *terminal) consume(text string) bool {
	before, _, found := strings.Cut(x.screen.String()[x.seen:], text)
	if found {
		x.seen += len(before) + len(text)
	}
	return found
}

func (x *terminal) types(keys string) {
	x.t.Helper()
	if _, err := io.WriteString(x.keys, keys); err != nil {
		x.t.Fatal(err)
	}
}
