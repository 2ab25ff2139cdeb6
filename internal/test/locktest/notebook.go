package locktest

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/warlock-go/warlock"
)

// A Recorder is an Observer that keeps what it is told.
type Recorder struct {
	mu     sync.Mutex
	events []warlock.Event
	Values []any // of the contexts, for RecorderKey
}

// RecorderKey is the key of a value in a context that a Notebook keeps.
type RecorderKey struct{}

// Observe keeps e.
func (n *Recorder) Observe(ctx context.Context, e warlock.Event) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.events, n.Values = append(n.events, e), append(n.Values, ctx.Value(RecorderKey{}))
}

// Take returns the events so far, and forgets them.
func (n *Recorder) Take() []warlock.Event {
	n.mu.Lock()
	defer n.mu.Unlock()
	taken := n.events
	n.events, n.Values = nil, nil
	return taken
}

// KindsOf says what events are, and by which path a lock was acquired.
func KindsOf(events []warlock.Event) string {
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

// Want fails the test unless the events since the last Take are those, as KindsOf says them.
func (n *Recorder) Want(t *testing.T, want string) []warlock.Event {
	t.Helper()
	events := n.Take()
	if got := KindsOf(events); got != want {
		t.Errorf("the events are %q, want %q", got, want)
	}
	return events
}

// Events returns the events so far.
func (n *Recorder) Events() []warlock.Event {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.events)
}
