package locktest

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/warlock-go/warlock"
)

// A Recorder is an Observer that records events.
type Recorder struct {
	mu     sync.Mutex
	events []warlock.Event
	Values []any // each event's context value for RecorderKey
}

// RecorderKey is the context key whose value a Recorder records.
type RecorderKey struct{}

// Observe records e.
func (r *Recorder) Observe(ctx context.Context, e warlock.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events, r.Values = append(r.events, e), append(r.Values, ctx.Value(RecorderKey{}))
}

// Take returns and clears the recorded events.
func (r *Recorder) Take() []warlock.Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	taken := r.events
	r.events, r.Values = nil, nil
	return taken
}

// FormatEvents formats the kinds of events, with the path of each acquisition.
func FormatEvents(events []warlock.Event) string {
	var all []string
	for _, e := range events {
		text := e.Kind.String()
		if e.Kind == warlock.EventAcquired {
			text += " by " + e.Path.String()
		}
		all = append(all, text)
	}
	return strings.Join(all, ", ")
}

// Want calls Take, and fails the test unless FormatEvents the events equals want.
func (r *Recorder) Want(t *testing.T, want string) []warlock.Event {
	t.Helper()
	events := r.Take()
	if got := FormatEvents(events); got != want {
		t.Errorf("the events are %q, want %q", got, want)
	}
	return events
}

// Events returns a copy of the recorded events.
func (r *Recorder) Events() []warlock.Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.events)
}
