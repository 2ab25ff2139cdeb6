package lock

import (
	"context"
	"errors"
	"log/slog"

	"github.com/warlock-go/warlock/internal/lograte"
)

// A logger logs the problems of one key that no caller gets as an error. Most
// lines are rate limited, together with those of the client's other locks.
//
// Once the client is closed, it logs only the failure of a call, before that call returns. The
// log may be gone by then: a test's log panics if it is used after the test has ended.
type logger struct {
	cfg  *config
	opts *CallOptions
	key  string
}

func (l logger) closed() bool { return l.cfg.group.logLimiter.Closed(l.key) }

// unlimited logs a line without the rate limit.
func (l logger) unlimited(level slog.Level, message string, args ...any) {
	ctx := context.Background()
	if log := l.opts.currentLogger(); log.Enabled(ctx, level) && !l.closed() {
		log.With("key", l.key).Log(ctx, level, message, args...)
	}
}

// record returns a function that writes the line, or nil if the rate limit defers it.
func (l logger) record(message, op string, err error) (write func()) {
	kind := lograte.Kind{
		Logger: l.opts.currentLogger(), Message: message, Op: op,
		PerKey: errors.Is(err, ErrLeaseLost),
	}
	if l.cfg.group.hasFakeClock() {
		return l.cfg.group.logLimiter.RecordAt(l.cfg.clock.Now(), kind, l.key, err)
	}
	return l.cfg.group.logLimiter.Record(kind, l.key, err)
}

// recordBackground is record for a line that may be written after all calls have returned.
func (l logger) recordBackground(message, op string, err error) (write func()) {
	line := l.record(message, op, err)
	if line == nil {
		return nil
	}
	return func() {
		if !l.closed() {
			line()
		}
	}
}

func writeIfDue(write func()) {
	if write != nil {
		write()
	}
}

func (l logger) warn(message string, err error) { writeIfDue(l.recordBackground(message, "", err)) }

func (l logger) requestFailed(err error) { l.warn("warlock: lock request failed; retrying", err) }

// tryFailed logs the error of the call op, which has yet to return.
func (l logger) tryFailed(op string, err error) {
	writeIfDue(l.record("warlock: lock attempt failed", op, err))
}

const releaseFailedMessage = "warlock: release failed"

// releaseFailed logs the error of the call op, which has yet to return.
func (l logger) releaseFailed(op string, err error) {
	writeIfDue(l.record(releaseFailedMessage, op, err))
}

// cleanupFailed logs the error of a release that no call has to wait for.
func (l logger) cleanupFailed(op string, err error) {
	writeIfDue(l.recordBackground(releaseFailedMessage, op, err))
}

// unlocked handles the outcome of an unlock that cannot return it. Like package sync, it
// panics if nothing was held.
func (l logger) unlocked(op string, err error) {
	if errors.Is(err, ErrNotHeld) {
		panic(err)
	} else if err != nil {
		l.releaseFailed(op, err)
	}
}

// votingChanges logs the quorum servers that have stopped or resumed voting.
func (l logger) votingChanges(b backend) {
	for _, c := range b.TakeVotingChanges() {
		if c.Err == nil {
			l.unlimited(slog.LevelInfo, "warlock: quorum server is voting again", "server", c.Server)
			continue
		}
		l.unlimited(slog.LevelWarn, "warlock: quorum server is not voting; the others form a majority",
			"server", c.Server, "error", c.Err)
	}
}

// subscriberError logs why notifications do not work, once per client.
func (l logger) subscriberError() {
	if err := l.cfg.group.subscriber.TakeErr(); err != nil {
		l.unlimited(slog.LevelWarn,
			"warlock: pub/sub notifications are unavailable; waiters are polling", "error", err)
	}
}
