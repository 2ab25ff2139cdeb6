package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
)

func newWait(s *settings) *cobra.Command {
	var limit time.Duration
	cmd := &cobra.Command{
		Use:   "wait KEY",
		Short: "Wait until a lock is free",
		Long: `Wait until a lock or semaphore has no holders and no waiters, without acquiring
it. Redis is polled, at intervals that grow to half a second.`,
		ValidArgsFunction: completeKey(s),
		Args:              exactArgs("a KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if limit < 0 {
				err := fmt.Errorf("--wait %v: must not be negative", limit)
				return &exit{status: exitUsage, err: err}
			}
			key, err := s.parseKey(args[0])
			if err != nil {
				return err
			}
			return s.waitUntilFree(cmd, key, limit)
		},
	}
	durationVar(cmd.Flags(), &limit, "wait", 0,
		"give up after this long; unlike in run, 0 means no limit (default: wait forever)")
	return cmd
}

// The pause between polls doubles from firstPollPause to maxPollPause.
const (
	firstPollPause = 20 * time.Millisecond
	maxPollPause   = 500 * time.Millisecond
)

// waitUntilFree polls key until it is free. A limit of 0 means no timeout.
func (s *settings) waitUntilFree(cmd *cobra.Command, arg keyArg, limit time.Duration) error {
	client, err := s.client()
	if err != nil {
		return err
	}
	defer connect.Close(client)
	ctx, cancel := withOptionalTimeout(cmd.Context(), limit)
	defer cancel()
	defer s.reportOutages(cmd, client)()
	outer := s.outerIDs()
	last, wasBusy := error(warlock.ErrUnavailable), false
	for pause := firstPollPause; ; pause = min(2*pause, maxPollPause) {
		status, _, err := arg.inspect(ctx, client)
		switch {
		case err == nil && isFree(status):
			if !wasBusy { // otherwise the key names a real lock
				printPatternHint(cmd.ErrOrStderr(), status)
			}
			return nil
		case err == nil:
			outer.warnOnce(cmd.ErrOrStderr(), status)
			last, wasBusy = busyError{status: status, seen: time.Now(), limit: limit}, true
			s.logger(cmd).Info("not free", "key", status.Key, "mode", status.Mode,
				"waiting", len(status.Waiting))
		case ctx.Err() != nil:
			return exitFor(last)
		case errors.Is(err, warlock.ErrUnavailable), wasBusy && redis.IsAuthError(err):
			last = err // credentials that worked before may be in the middle of a rotation
			s.logger(cmd).Warn("cannot check the lock; retrying", "key", arg.key, "error", err)
		default:
			return exitFor(err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return exitFor(last)
		}
	}
}

// withOptionalTimeout is like context.WithTimeout, but 0 means no timeout.
func withOptionalTimeout(
	ctx context.Context, limit time.Duration,
) (context.Context, context.CancelFunc) {
	if limit > 0 {
		return context.WithTimeout(ctx, limit)
	}
	return context.WithCancel(ctx)
}

// A busyError reports a wait that timed out while the lock was busy. It has the exit status of
// warlock.ErrNotAcquired, but not its text.
type busyError struct {
	status warlock.Status
	seen   time.Time // when Redis replied with status
	limit  time.Duration
}

func (e busyError) Error() string {
	text := "others are waiting for it"
	if len(e.status.Holders) > 0 {
		text = "held by " + holderText(e.status.Holders[0])
	}
	if age := time.Since(e.seen); age > outageDelay { // the lock may be free by now
		return fmt.Sprintf("lock %q was busy when Redis last replied, %v ago: %s",
			e.status.Key, age.Round(time.Second), text)
	}
	return fmt.Sprintf("lock %q is still busy after %v: %s", e.status.Key, e.limit, text)
}

func (busyError) Unwrap() error { return warlock.ErrNotAcquired }
