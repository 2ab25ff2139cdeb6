// Package lograte rate-limits the warnings of a client's locks. An outage
// affects thousands of locks at once, but should produce only a few log lines.
// It also writes lines in the background, so that no lock waits for a logger.
package lograte

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

// A Limiter logs the first error of each Kind at once, and then periodic
// summaries for as long as errors continue. Its timers use real time. It is safe
// for concurrent use.
type Limiter struct {
	// Closed reports whether the client of the lock on key is closed. A line from Post
	// or a summary is then dropped. It must be set before the first use.
	Closed func(key string) bool

	mu      sync.Mutex // guards the following; not held while a line is written
	pending map[Kind]*summary
	backlog []line // see Post; a goroutine is writing the first
}

// A Kind identifies the log lines that are summarized together.
type Kind struct {
	Logger  *slog.Logger
	Message string
	Op      string // value of the "op" attribute, or empty to omit it
	PerKey  bool   // summaries list every key instead of only counting them

	period time.Time // see RecordAt; zero for Record
}

func (k Kind) warn(args ...any) {
	if k.Op != "" {
		args = append([]any{"op", k.Op}, args...)
	}
	k.Logger.Warn(k.Message, args...)
}

// A summary collects the errors of one Kind that have not been logged yet.
type summary struct {
	loggedKey string // key of the first line, or empty once a summary has been logged
	lastKey   string // key of the most recent error
	err       error  // the most recent error
	keys      map[string]struct{}
}

const (
	interval       = 10 * time.Second // between two lines of a Kind
	perKeyInterval = time.Second      // the same, with PerKey
	maxKeysPerLine = 100
)

// Record records an error of the lock on key. It returns a function that writes
// a log line, or nil if none is due.
func (l *Limiter) Record(k Kind, key string, err error) (write func()) {
	if !k.Logger.Enabled(context.Background(), slog.LevelWarn) {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.pending[k]
	switch {
	case s == nil:
		if l.pending == nil {
			l.pending = make(map[Kind]*summary)
		}
		l.pending[k] = &summary{loggedKey: key, keys: make(map[string]struct{})}
		l.scheduleFlush(k)
		return func() { k.warn("key", key, "error", err) }
	case key == s.loggedKey && !k.PerKey, !k.period.IsZero():
		return nil
	}
	s.lastKey = key
	s.err = err
	s.keys[key] = struct{}{}
	if k.PerKey && len(s.keys) == maxKeysPerLine {
		return s.take(k)
	}
	return nil
}

// RecordAt is Record for a lock whose clock is fake, and reads now. It makes no summaries,
// because a timer on that clock would disturb a test, and a real one would outlast it. Instead
// it logs the first error in each interval of that clock, or with PerKey every error.
func (l *Limiter) RecordAt(now time.Time, k Kind, key string, err error) (write func()) {
	if k.PerKey {
		return func() { k.warn("key", key, "error", err) }
	}
	k.period = now.Truncate(interval).Add(interval).UTC()
	return l.Record(k, key, err)
}

func (l *Limiter) scheduleFlush(k Kind) {
	after := interval
	if k.PerKey {
		after = perKeyInterval
	}
	time.AfterFunc(after, func() {
		if key, write := l.flush(k); write != nil {
			l.Post(key, write)
		}
	})
}

// flush returns the summary's last key, and a function that logs it. If the summary is empty,
// write is nil, and flush resets k, so that the next error is logged at once.
func (l *Limiter) flush(k Kind) (key string, write func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.pending[k]
	write = s.take(k)
	if write == nil {
		delete(l.pending, k)
	} else {
		l.scheduleFlush(k)
	}
	return s.lastKey, write
}

// take empties the summary. It returns a function that logs it, or nil if it was empty.
func (s *summary) take(k Kind) (write func()) {
	if len(s.keys) == 0 {
		return nil
	}
	last := s.lastKey
	err := s.err
	keys := s.keys
	s.loggedKey = ""
	s.keys = make(map[string]struct{})
	return func() {
		args := []any{"key", last, "error", err, "locks", len(keys)}
		if k.PerKey {
			args = append(args, "keys", slices.Sorted(maps.Keys(keys)))
		}
		k.warn(args...)
	}
}
