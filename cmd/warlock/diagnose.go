package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
)

// A runFunc is a cobra RunE function.
type runFunc = func(*cobra.Command, []string) error

// withChecks wraps run, a command that uses Redis. It warns of settings that have no effect,
// and ends the command if a certificate is rejected for good, which the library would retry.
func (s *settings) withChecks(run runFunc) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		for _, warning := range s.source.Warnings() {
			fmt.Fprintln(cmd.ErrOrStderr(), "warlock:", warning)
		}
		ctx, cancel := context.WithCancelCause(cmd.Context())
		defer cancel(nil)
		cmd.SetContext(ctx)
		s.source.OnRejected = cancel
		err := run(cmd, args)
		if cause := context.Cause(ctx); errors.As(cause, new(*connect.CertificateError)) {
			return &exit{status: exitUnavailable, err: cause}
		}
		return err
	}
}

// withDiagnosis wraps run so that Redis errors name the setting to fix. The library's
// errors are meant for programmers and know nothing of URLs or password files.
func (s *settings) withDiagnosis(run runFunc) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		var e *exit
		var reply redis.Error
		if !errors.As(err, &e) || e.status != exitUnavailable ||
			!errors.Is(err, warlock.ErrUnavailable) && !errors.As(err, &reply) {
			return err
		}
		return &exit{status: exitUnavailable, err: s.diagnose(cmd.Context(), err)}
	}
}

// diagnose returns an error that names the setting to fix, or err if it finds none.
func (s *settings) diagnose(ctx context.Context, err error) error {
	if why := s.source.Diagnose(ctx); why != nil {
		return why
	}
	return s.source.ExplainLogin(err)
}
