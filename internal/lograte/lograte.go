// Package lograte rate-limits the warnings of a client's locks. An outage
// affects thousands of locks at once, but should produce only a few log lines.
package lograte

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jonboulle/clockwork"
)

// A Limiter logs the first error of each Kind at once, and then periodic
// summaries for as long as errors continue. The zero value is ready to use. It
// is safe for concurrent use.
type Limiter struct {
	mu      sync.Mutex // guards the following; not held while a line is written
	pending map[Kind]*summary
}

// A Kind identifies the log lines that are summarized together.
type Kind struct {
	Logger  *slog.Logger
	Clock   clockwork.Clock
	Message string
	Op      string // value of the "op" attribute, or empty to omit it
	PerKey  bool   // summaries list every key instead of only counting them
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
	case key == s.loggedKey && !k.PerKey:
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

func (l *Limiter) scheduleFlush(k Kind) {
	after := interval
	if k.PerKey {
		after = perKeyInterval
	}
	k.Clock.AfterFunc(after, func() {
		if write := l.flush(k); write != nil {
			write()
		}
	})
}

// flush returns a function that logs the summary. If the summary is empty, it
// returns nil and resets k, so that the next error is logged at once.
func (l *Limiter) flush(k Kind) (write func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	write = l.pending[k].take(k)
	if write == nil {
		delete(l.pending, k)
	} else {
		l.scheduleFlush(k)
	}
	return write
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
