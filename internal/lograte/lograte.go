// Package lograte logs what goes wrong with the locks of a client. An outage meets
// thousands of locks at once, and the log tells of it in few lines.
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

// A Limiter tells of the first lock in trouble at once. Of others with the same trouble
// it tells together, after a time, and so on while the trouble lasts.
//
// The zero value has told nothing. The methods may be called concurrently.
type Limiter struct {
	mu    sync.Mutex // guards the following; not held while a line is written
	since map[Kind]*told
}

// A Kind is what lines have in common that are told together.
type Kind struct {
	Logger  *slog.Logger
	Clock   clockwork.Clock
	Message string
	Op      string // the value of the attribute "op"; empty: none
	PerKey  bool   // each lock is named, and not only counted
}

func (k Kind) warn(args ...any) {
	if k.Op != "" {
		args = append([]any{"op", k.Op}, args...)
	}
	k.Logger.Warn(k.Message, args...)
}

// Told is what the log was not told yet, of one kind.
type told struct {
	first string // the key of which it was told last; "": that was of several
	last  string // the key of the last lock in trouble
	err   error  // its trouble
	keys  map[string]struct{}
}

const (
	every      = 10 * time.Second // between two lines of a kind
	namedEvery = time.Second      // the same, if each lock is named
	mostNamed  = 100              // in one line
)

// Record takes in that the lock with that key is in trouble. It returns a function that
// writes a line, or nil if there is none to be written now.
func (l *Limiter) Record(k Kind, key string, err error) (write func()) {
	if !k.Logger.Enabled(context.Background(), slog.LevelWarn) {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.since[k]
	switch {
	case t == nil:
		if l.since == nil {
			l.since = make(map[Kind]*told)
		}
		l.since[k] = &told{first: key, keys: make(map[string]struct{})}
		l.wakeLater(k)
		return func() { k.warn("key", key, "error", err) }
	case key == t.first && !k.PerKey:
		return nil
	}
	t.last, t.err = key, err
	t.keys[key] = struct{}{}
	if k.PerKey && len(t.keys) == mostNamed {
		return t.take(k)
	}
	return nil
}

func (l *Limiter) wakeLater(k Kind) {
	after := every
	if k.PerKey {
		after = namedEvery
	}
	k.Clock.AfterFunc(after, func() { l.wake(k) })
}

// wake writes what has gathered. If nothing has, the next lock is told of at once.
func (l *Limiter) wake(k Kind) {
	if write := l.flush(k); write != nil {
		write()
	}
}

// flush returns a function that writes what has gathered, or nil.
func (l *Limiter) flush(k Kind) (write func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if write = l.since[k].take(k); write == nil {
		delete(l.since, k)
	} else {
		l.wakeLater(k)
	}
	return write
}

// take returns what writes a line of the locks that have gathered, or nil if there are none.
func (t *told) take(k Kind) (write func()) {
	if len(t.keys) == 0 {
		return nil
	}
	last, err, keys := t.last, t.err, t.keys
	t.first, t.keys = "", make(map[string]struct{})
	return func() {
		args := []any{"key", last, "error", err, "locks", len(keys)}
		if k.PerKey {
			args = append(args, "keys", slices.Sorted(maps.Keys(keys)))
		}
		k.warn(args...)
	}
}
