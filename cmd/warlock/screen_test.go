//go:build unix

package main

import (
	"strings"
	"syscall"
	"testing"

	"golang.org/x/term"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func startTop(t *testing.T, s *redistest.Server) *terminal {
	t.Helper()
	cmd := command(s, "top", "--every", "100ms")
	// Bubble Tea waits only 500 ms for its reader before it closes the input. On a slow
	// machine that is a data race at the exit, which must not decide the status.
	cmd.Env = append(cmd.Env, "GORACE=atexit_sleep_ms=0 exitcode=0", "TERM=xterm-256color")
	return inTerminal(t, cmd)
}

// draws waits until top shows text. It forces full redraws, because top otherwise
// sends only the changed cells, which depend on timing.
func (x *terminal) draws(text string) {
	x.t.Helper()
	polls := 0
	redistest.Eventually(x.t, func() bool {
		if polls++; polls%50 == 0 {
			x.Signal(syscall.SIGWINCH)
		}
		return x.consume(text)
	}, "top draws %q", text)
}

// restores waits for top to exit and checks that it restored the terminal.
func (x *terminal) restores(status int) {
	x.t.Helper()
	x.WantExit(status)
	now, err := term.GetState(int(x.tty.Fd()))
	if err != nil || *now != *x.before {
		x.t.Errorf("the terminal's modes are %+v, %v; want %+v", now, err, x.before)
	}
	x.shows("\x1b[?1049l") // leaves the alternate screen
	redistest.Eventually(x.t, func() bool {
		s := x.screen.String()
		return strings.LastIndex(s, "\x1b[?25h") > strings.LastIndex(s, "\x1b[?25l")
	}, "the cursor is visible")
}

func TestTopInATerminal(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	x := startTop(t, s)
	x.draws("redis://" + s.Addr + "/0")
	x.draws("warlock run KEY -- command")
	const key = "k\x1b]0;title\a\x1b[2Jk\u009b31m"
	hold(t, s, key, "web-3/4711")
	x.draws(`k\x1b]0;title\a\x1b[2Jk\u009b31m`)
	x.types("\r")
	x.draws("No waiters.")
	queue(t, s, key, "worker-5/119")
	x.draws("worker-5/119")
	x.types("\x1b")
	x.draws("1 waiter")
	s.Pause() // a hung server must not block the keyboard
	x.types(controlC)
	x.restores(0)
	for _, part := range []string{"\x1b]0;title", "\x1b[2Jk", "\u009b"} {
		if strings.Contains(x.screen.String(), part) {
			t.Errorf("the terminal received %q from a key", part)
		}
	}
}

func TestTopEndsBySignal(t *testing.T) {
	t.Parallel()
	x := startTop(t, redistest.Start(t))
	x.draws("quit")
	x.Signal(syscall.SIGHUP)
	x.restores(129)
}

func TestBreakSaysWhatItWillDo(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	s.Do("SET", "data", "confidential")
	begin(t, s, "run --min-hold 50m cron -- true").wait(0)
	for key, question := range map[string]string{
		"data": `Delete the key "data" and its value? This cannot be undone. [y/N]`,
		"cron": `Free lock "cron" early, so that the finished job can run again? [y/N]`,
	} {
		x := inTerminal(t, command(s, "break", key))
		x.shows(question)
		x.types("\n")
		x.WantExit(exitNo)
		wantLock(t, s, key, 1, 0)
	}
}

func TestBreakAsksAboutAListedKey(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	hold(t, s, "k\xff", "web")
	x := inTerminal(t, command(s, "break", `k\xff`))
	x.shows(`Force lock "k\xff" to be released? [y/N]`)
	x.types("y\n")
	x.WantExit(0)
	wantLock(t, s, "k\xff", 0, 0)
}

func TestTopWarnsOfEviction(t *testing.T) {
	t.Parallel()
	x := startTop(t, redistest.Start(t, evicting...))
	x.draws("volatile-lru")
	x.types("q")
	x.restores(0)
}
