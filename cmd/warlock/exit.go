package main

import (
	"context"
	"errors"

	"github.com/warlock-go/warlock"
)

// Exit statuses, from sysexits.h where it has a suitable one.
const (
	exitNo          = 1  // a negative result, such as "not held", rather than a failure
	exitUsage       = 64 // EX_USAGE
	exitUnavailable = 69 // EX_UNAVAILABLE: Redis is unreachable, or a permanent error
	exitLost        = 70 // EX_SOFTWARE: the lease was lost
	exitOutput      = 74 // EX_IOERR: the output cannot be written
	exitTimeout     = 75 // EX_TEMPFAIL: the lock was still busy when the wait ended
)

// Exit statuses that shells use.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
	exitSignal        = 128 // plus the number of the signal
)

// An exit is an error that carries the program's exit status.
type exit struct {
	status int
	err    error // printed to standard error unless nil

	interrupted bool // the command died of Ctrl-C, so warlock must die of SIGINT too
}

func (e *exit) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e *exit) Unwrap() error { return e.err }

// exitFor maps a library error to an exit.
func exitFor(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, warlock.ErrUnavailable): // first: err may also match a case below
		return &exit{status: exitUnavailable, err: err}
	case errors.Is(err, warlock.ErrBadKey):
		return &exit{status: exitUsage, err: err}
	case errors.Is(err, warlock.ErrNotHeld):
		return &exit{status: exitNo, err: err}
	case errors.Is(err, warlock.ErrNotAcquired), errors.Is(err, context.DeadlineExceeded):
		return &exit{status: exitTimeout, err: err}
	case errors.Is(err, warlock.ErrLeaseLost):
		return &exit{status: exitLost, err: err}
	}
	return &exit{status: exitUnavailable, err: err}
}
