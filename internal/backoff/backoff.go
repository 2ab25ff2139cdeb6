// Package backoff has the pauses between tries that fail.
package backoff

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/jitter"
)

// The pauses after requests that a server has not answered.
const (
	Min = time.Millisecond
	Max = 128 * time.Millisecond
)

// Backoff double from a first to a last one. Those of the zero value double from
// First to Last. They are not safe for concurrent use.
type Backoff struct{ next, last time.Duration }

// New returns pauses that double from first to last.
func New(first, last time.Duration) Backoff { return Backoff{first, last} }

// Next returns the next pause.
func (p *Backoff) Next() time.Duration {
	if p.last == 0 {
		*p = New(Min, Max)
	}
	pause := p.next
	p.next += min(p.next, p.last-p.next) // doubled, it might overflow
	return pause
}

// NextJittered returns a random part of the next pause, from 1/2 to all. So callers
// that have failed together try apart.
func (p *Backoff) NextJittered() time.Duration {
	half := p.Next() / 2
	return half + jitter.Of(half+1)
}

// Sleep waits for d of real time. It reports false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
