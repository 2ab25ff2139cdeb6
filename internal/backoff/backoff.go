// Package backoff has the pauses between tries that fail.
package backoff

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/jitter"
)

// The pauses after requests that a server has not answered.
const (
	First = time.Millisecond
	Last  = 128 * time.Millisecond
)

// Pauses double from a first to a last one. Those of the zero value double from
// First to Last. They are not safe for concurrent use.
type Pauses struct{ next, last time.Duration }

// Between returns pauses that double from first to last.
func Between(first, last time.Duration) Pauses { return Pauses{first, last} }

// Full returns the next pause.
func (p *Pauses) Full() time.Duration {
	if p.last == 0 {
		*p = Between(First, Last)
	}
	pause := p.next
	p.next += min(p.next, p.last-p.next) // doubled, it might overflow
	return pause
}

// Varied returns a random part of the next pause, from 1/2 to all. So callers
// that have failed together try apart.
func (p *Pauses) Varied() time.Duration {
	half := p.Full() / 2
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
