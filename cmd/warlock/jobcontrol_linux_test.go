package main

import (
	"os"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A shell is an interactive bash in which $RUN runs a command under the lock k,
// and $GO is a file with the line "go". A shell can lose a signal while it starts
// a program, so commands that will be signaled print that file first.
type shell struct {
	*terminal
	s *redistest.Server
}

func startShell(t *testing.T, s *redistest.Server) shell {
	t.Helper()
	cmd := inShell(t, s, "bash", "--norc", "--noprofile", "-i")
	cmd.Env = append(cmd.Env, "PS1=$ ", "PS2=", "TERM=dumb", "HISTFILE=",
		"RUN=warlock run --ttl 10m k --", "GO="+fileOf(t, "go\n"))
	sh := shell{inTerminal(t, cmd), s}
	t.Cleanup(func() { killSession(cmd.Process.Pid) })
	sh.types("stty -echo; bind 'set enable-bracketed-paste off'; echo rea''dy\n")
	sh.shows("ready\r\n")
	return sh
}

func killSession(session int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if its, err := unix.Getsid(pid); err == nil && its == session {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
}

// foreground resumes the stopped job, and waits until it has the terminal.
func (sh shell) foreground() {
	sh.t.Helper()
	sh.types("fg\n")
	sh.shows("$RUN")
	hasTerminal := func() bool { return sh.foregroundGroup() != sh.Cmd.Process.Pid }
	redistest.Eventually(sh.t, hasTerminal, "the job has the terminal")
}

// foregroundGroup returns the process group that has the terminal.
func (sh shell) foregroundGroup() int {
	sh.t.Helper()
	group, err := unix.IoctlGetInt(int(sh.keys.Fd()), unix.TIOCGPGRP)
	if err != nil {
		sh.t.Fatal(err)
	}
	return group
}

// wantStatus waits for the prompt, and checks the exit status of the last job.
func (sh shell) wantStatus(status int) {
	sh.t.Helper()
	sh.shows("$ ")
	sh.types("echo status=$?\n")
	sh.shows("status=" + strconv.Itoa(status) + "\r\n")
}

// wantCatReads checks that the job, cat, reads from the terminal, and then ends it.
func (sh shell) wantCatReads() {
	sh.t.Helper()
	sh.types("hello\n")
	sh.shows("hello\r\n")
	sh.types(controlD)
	sh.wantStatus(0)
	wantLock(sh.t, sh.s, "k", 0, 0)
}

// scenarios are interactive sessions, by name.
var scenarios = map[string]func(sh shell){
	"has the terminal": func(sh shell) {
		sh.types("$RUN sh -c 'test -t 0 && test -t 1 && test -t 2 && stty size && exec cat'\n")
		sh.shows("16 100")
		sh.wantCatReads()
	},
	"interrupt a loop": func(sh shell) {
		sh.types("bash -c 'for i in 1 2 3; do $RUN cat $GO -; done; true'\n")
		sh.shows("go\r\n")
		sh.types(controlC)
		sh.wantStatus(130)
	},
	"interrupt a wait": func(sh shell) {
		hold(sh.t, sh.s, "k", "web")
		sh.types("$RUN true\n")
		sh.shows("$ ")
		wantLock(sh.t, sh.s, "k", 1, 1)
		sh.types(controlC)
		sh.wantStatus(130)
	},
	"stop": func(sh shell) {
		sh.types("$RUN cat $GO -\n")
		sh.shows("go\r\n")
		sh.types(controlZ)
		sh.shows("Stopped")
		sh.foreground()
		sh.wantCatReads()
	},
	"read in the background": func(sh shell) {
		sh.types("$RUN cat & wait $!; jobs\n")
		sh.shows("Stopped")
		sh.shows("$ ")
		sh.foreground()
		sh.wantCatReads()
	},
	"read in a pipeline": func(sh shell) {
		sh.types("$RUN cat $GO - | cat\n")
		sh.shows("go\r\n")
		sh.wantCatReads()
	},
	"stop and interrupt a pipeline": func(sh shell) {
		sh.types("$RUN tail -f $GO | cat\n")
		sh.shows("go\r\n")
		sh.types(controlZ)
		sh.shows("Stopped")
		sh.types("ps -o s=,comm= --ppid $(jobs -p)\n")
		sh.shows("T tail")
		sh.foreground()
		sh.types(controlC)
		sh.wantStatus(130)
	},
	"stop and interrupt a leftover": func(sh shell) {
		sh.types("$RUN sh -c 'sleep 1000 &'\n")
		sh.shows("until these processes exit")
		sh.types(controlZ)
		sh.shows("Stopped")
		sh.foreground()
		sh.types(controlC)
		sh.wantStatus(130)
		wantLock(sh.t, sh.s, "k", 0, 0)
	},
	"a leftover reads": func(sh shell) {
		sh.types("mkfifo gate; $RUN sh -c 'cat gate $GO - </dev/tty &'\n")
		sh.shows("until these processes exit")
		if err := os.WriteFile(sh.Cmd.Dir+"/gate", nil, 0); err != nil {
			sh.t.Fatal(err)
		}
		sh.shows("go\r\n")
		sh.wantCatReads()
	},
	"interrupt after a leftover has read": func(sh shell) {
		sh.types("mkfifo gate; $RUN sh -c 'timeout 1000 sleep 1000 & cat gate $GO - </dev/tty &'\n")
		sh.shows("until these processes exit")
		own := sh.foregroundGroup()
		if err := os.WriteFile(sh.Cmd.Dir+"/gate", nil, 0); err != nil {
			sh.t.Fatal(err)
		}
		sh.types("hello\n")
		sh.shows("hello\r\n")
		sh.types(controlD)
		isBack := func() bool { return sh.foregroundGroup() == own }
		redistest.Eventually(sh.t, isBack, "warlock takes the terminal back")
		sh.types(controlC)
		sh.wantStatus(130)
	},
	"modes are restored": func(sh shell) {
		sh.types("$RUN sh -c 'stty raw; kill -9 $$'; echo status=$?; stty -a\n")
		sh.shows("status=137")
		sh.shows(" icanon")
	},
}

func TestTerminal(t *testing.T) {
	for name, play := range scenarios {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			play(startShell(t, redistest.Start(t)))
		})
	}
}

// Without a shell, nothing could resume a stopped command, so warlock does at once.
func TestStopWithoutAShell(t *testing.T) {
	t.Parallel()
	x := inTerminal(t, runScript(redistest.Start(t), "echo go; read line; echo got $line"))
	x.shows("go\r\n")
	x.types(controlZ + "it\n")
	x.shows("got it")
	x.WantExit(0)
}
