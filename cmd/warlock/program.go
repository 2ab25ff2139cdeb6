package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
)

const (
	inShellForm = `"warlock run KEY -- sh -c 'COMMAND'"`
	crlfCure    = "the script has CRLF line endings, which shells cannot read: use dos2unix"
)

// runProgram runs the command line args while set is held. It finds the program only now,
// because the previous holder may have been replacing it.
func (r *runner) runProgram(
	cmd *cobra.Command, set *lockSet, args []string, signals chan os.Signal,
) (job.Outcome, error) {
	path, err := exec.LookPath(args[0])
	if err != nil && !errors.Is(err, exec.ErrDot) { // shells search relative directories too
		return job.Outcome{NotStarted: true}, startError(args[0], "", errors.Unwrap(err))
	}
	outcome, err := r.runJob(job.Command{
		Path: path, Args: args, Env: append(os.Environ(), set.environment()...),
		Files: [3]*os.File{os.Stdin, os.Stdout, os.Stderr}, Grace: r.killAfter,
		SignalCommandOnly: r.commandOnly, IgnoreLeftovers: r.releaseOnExit,
		OnLeftovers: func(l job.Leftovers) { reportLeftovers(cmd, set, l) },
	}, set.lease(), signals)
	if err != nil {
		return outcome, startError(args[0], path, err)
	}
	// With "#!/usr/bin/env bash" or "#!/bin/bash -e", it is the interpreter that fails.
	if outcome.Status > 0 && outcome.Status < exitSignal && hasCRLF(path) {
		fmt.Fprintf(cmd.ErrOrStderr(), "warlock: %s: %s\n", args[0], crlfCure)
	}
	return outcome, nil
}

// reportLeftovers says why set is still held although the command has exited.
func reportLeftovers(cmd *cobra.Command, set *lockSet, l job.Leftovers) {
	text := fmt.Sprintf("holding %s until these processes exit: %s", set.names(), l.Processes)
	if !l.Signaled {
		text += "; if they are idle helpers, use --release-on-exit"
	}
	fmt.Fprintln(cmd.ErrOrStderr(), "warlock:", text)
}

// startError returns the exit for a command that cannot be started, with the status that a
// shell would use. path is where the program was found, or "".
func startError(name, path string, err error) error {
	status := exitNotFound
	switch {
	case !errors.Is(err, exec.ErrNotFound) && !errors.Is(err, fs.ErrNotExist):
		status = exitNotExecutable
	case hasCRLF(path):
		err = errors.New(crlfCure)
	case path != "":
		err = fmt.Errorf("its interpreter is missing: %w", err)
	case strings.ContainsAny(name, " ;&|"):
		err = fmt.Errorf("%w; for a line of shell code, use %s", err, inShellForm)
	}
	return &exit{status: status, err: fmt.Errorf("%s: cannot start the command: %w", name, err)}
}

// hasCRLF reports whether path is a script whose first line ends in CRLF.
func hasCRLF(path string) bool {
	line, _ := job.FirstLine(path)
	return strings.HasSuffix(line, "\r")
}
