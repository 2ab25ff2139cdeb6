package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// writeProgram creates an executable file. A child writes it: if this process did, a parallel
// fork could keep it open for writing, and it could not be run.
func writeProgram(t *testing.T, path, text string) {
	t.Helper()
	child.Start(t, exec.Command("install", "-D", fileOf(t, text), path)).WantExit(0)
}

func TestCommandCannotBeStarted(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, c := range []struct {
			name, says string
			status     int
		}{
			{"no-such-command", "…not found in $PATH", 127},
			{"./no/file", "…no such file or directory", 127},
			{"cd /x && job", `…use "warlock run KEY -- sh -c 'COMMAND'"`, 127},
			{"/", "is a directory", 126},
		} {
			begin(t, s, "run --min-hold 50m k --", c.name).wait(c.status).
				reports(c.name + ": cannot start the command: " + c.says)
			wantLock(t, s, "k", 0, 0)
		}
	})
}

func TestKindsOfProgram(t *testing.T) {
	for name, c := range map[string]struct {
		text    string
		status  int
		holders int // under --min-hold, afterwards
		says    string
	}{
		"script without #!":   {`[ "$1/$#" = "a b/2" ] && exit 3`, 3, 1, ""},
		"empty file":          {"", 0, 1, ""},
		"missing interpreter": {"#!/no/such/shell\n", 127, 0, "its interpreter is missing"},
		"CRLF":                {"#!/bin/sh\r\ntrue\r\n", 127, 0, "dos2unix"},
		"CRLF with env":       {"#!/usr/bin/env sh\r\ntrue\r\n", 127, 1, "dos2unix"},
		"CRLF with a flag":    {"#!/bin/false -e\r\n", 1, 1, "dos2unix"},
		"foreign binary":      {"\x7fELF\nexit 3\n", 126, 0, "exec format error"},
		"data":                {"\x00\nexit 3\n", 126, 0, "exec format error"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, path := redistest.Start(t), filepath.Join(t.TempDir(), "program")
			writeProgram(t, path, c.text)
			p := child.Start(t, command(s, "run", "--ttl", "10m", "--min-hold", "50m", "k", "--",
				path, "a b", "-c"))
			p.WantExit(c.status)
			if !strings.Contains(p.Stderr(), c.says) {
				t.Errorf("warlock wrote %q, want %q", p.Stderr(), c.says)
			}
			if got := len(inspect(t, s, "k").Holders); got != c.holders {
				t.Errorf("the lock has %d holders, want %d", got, c.holders)
			}
		})
	}
}

// A deploy holds the lock while it rebuilds the program. An older one is later in PATH.
func TestProgramIsFoundUnderTheLock(t *testing.T) {
	for _, name := range []string{"report", "bin/report"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			cmd := command(s, "run", "--ttl", "10m", "k", "--", name)
			cmd.Dir = t.TempDir()
			cmd.Env = append(cmd.Env, "PATH=bin:"+cmd.Dir+"/old:"+os.Getenv("PATH"))
			writeProgram(t, cmd.Dir+"/old/report", "exit 0")
			deploy := hold(t, s, "k", "deploy")
			p := child.Start(t, cmd)
			wantLock(t, s, "k", 1, 1)
			writeProgram(t, cmd.Dir+"/bin/report", "exit 3")
			deploy.Unlock()
			p.WantExit(3)
		})
	}
}
