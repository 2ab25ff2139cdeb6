package lock

import (
	"errors"
	"log/slog"

	"github.com/warlock-go/warlock/internal/lograte"
)

// A logger logs the problems of one key that no caller gets as an error. Most
// lines are rate limited, together with those of the client's other locks.
type logger struct {
	cfg  *config
	opts *CallOptions
	key  string
}

func (l logger) unlimited() *slog.Logger { return l.opts.currentLogger().With("key", l.key) }

// record returns a function that writes the line, or nil if the rate limit defers it.
func (l logger) record(message, op string, err error) (write func()) {
	return l.cfg.group.logLimiter.Record(lograte.Kind{
		Logger: l.opts.currentLogger(), Clock: l.cfg.clock, Message: message, Op: op,
		PerKey: errors.Is(err, ErrLeaseLost),
	}, l.key, err)
}

func (l logger) warnOp(message, op string, err error) {
	if write := l.record(message, op, err); write != nil {
		write()
	}
}

func (l logger) warn(message string, err error) { l.warnOp(message, "", err) }

func (l logger) requestFailed(err error) { l.warn("warlock: lock request failed; retrying", err) }

func (l logger) tryFailed(op string, err error) {
	l.warnOp("warlock: lock attempt failed", op, err)
}

func (l logger) releaseFailed(op string, err error) { l.warnOp("warlock: release failed", op, err) }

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
			l.unlimited().Info("warlock: quorum server is voting again", "server", c.Server)
			continue
		}
		l.unlimited().Warn("warlock: quorum server is not voting; the others form a majority",
			"server", c.Server, "error", c.Err)
	}
}

// subscriberError logs why notifications do not work, once per client.
func (l logger) subscriberError() {
	if err := l.cfg.group.subscriber.TakeErr(); err != nil {
		l.unlimited().Warn("warlock: pub/sub notifications are unavailable; waiters are polling",
			"error", err)
	}
}
