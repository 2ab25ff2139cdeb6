// Package backoff computes exponential delays between retries.
package backoff

import (
	"context"
	"time"

	"github.com/warlock-go/warlock/internal/jitter"
)

// The default range of delays, for requests that a server has not answered.
const (
	Min = time.Millisecond
	Max = 128 * time.Millisecond
)

// A Backoff yields delays that double up to a limit. The zero value doubles
// from Min to Max. It is not safe for concurrent use.
type Backoff struct{ next, limit time.Duration }

// New returns a Backoff that doubles from first to limit.
func New(first, limit time.Duration) Backoff { return Backoff{first, limit} }

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	if b.limit == 0 {
		*b = New(Min, Max)
	}
	delay := b.next
	b.next += min(b.next, b.limit-b.next) // plain doubling could overflow
	return delay
}

// NextJittered returns between half and all of the next delay, at random, so
// that callers that failed together do not retry together.
func (b *Backoff) NextJittered() time.Duration {
	half := b.Next() / 2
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
