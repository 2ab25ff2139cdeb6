package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
)

// A runFunc is a cobra RunE function.
type runFunc = func(*cobra.Command, []string) error

// withChecks wraps run, a command that uses Redis. It warns of settings that have no effect, ends
// the command if a certificate is rejected for good, which the library would retry, and adds the
// setting to change to an error from Redis.
func (s *settings) withChecks(run runFunc) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		for _, warning := range s.source.Warnings() {
			warn(cmd, warning)
		}
		ctx, cancel := context.WithCancelCause(cmd.Context())
		defer cancel(nil)
		cmd.SetContext(ctx)
		s.source.OnRejected = cancel
		err := run(cmd, args)
		if cause := context.Cause(ctx); errors.As(cause, new(*connect.CertificateError)) {
			return &exit{status: exitUnavailable, err: cause}
		}
		if e, ok := errors.AsType[*exit](err); ok && e.status == exitUnavailable && e.err != nil {
			e.err = s.source.Explain(e.err)
		}
		return err
	}
}

// warn prints warning to standard error, unless it is empty.
func warn(cmd *cobra.Command, warning string) {
	if warning != "" {
		fmt.Fprintln(cmd.ErrOrStderr(), "warlock:", warning)
	}
}
