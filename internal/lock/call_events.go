package lock

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/guard"
	"github.com/warlock-go/warlock/internal/lazyctx"
)

// An Event is something that happened to a lock. Package warlock documents the fields.
type Event struct {
	Kind              EventKind
	Name, Key         string
	Mode              Mode
	Path              Path
	Wait, Held, Slack time.Duration
	TTL               time.Duration
	Waited            bool
	Owner             string
	Fence             int64
	Err               error
}

// An EventKind is the type of an Event.
type EventKind int

// The kinds of events.
const (
	Waiting EventKind = iota + 1
	Acquired
	NotAcquired
	Renewed
	RenewalFailed
	Released
	Lost
	Retained
	Returned
	Recalled
)

// A Path is the way in which a call got the lock.
type Path int8

// The paths.
const (
	ByFree Path = iota + 1
	ByQueue
	ByHandOff
	ByShare
	ByRetention
)

// An Observer receives events.
type Observer = func(ctx context.Context, e Event)

// emit calls each Observer with e. It recovers and logs their panics. Hot paths check
// CallOptions.observed first, so that a lock without observers builds no event.
func (r reporter) emit(ctx context.Context, e Event) {
	e.Name = r.opts.Name
	e.Key = r.key
	for _, observe := range r.opts.Observers {
		err := guard.Call(func() error {
			observe(lazyctx.Lender(ctx), e)
			return nil
		})
		if err != nil {
			r.unlimited(slog.LevelError, "warlock: an Observer panicked", "panic", err)
		}
	}
}

// emitIsolated emits a background event on a goroutine of its own, and waits.
// An Observer that calls runtime.Goexit, as t.FailNow does, then does no harm.
func (r reporter) emitIsolated(e Event) {
	var observing sync.WaitGroup
	observing.Go(func() { r.emit(context.Background(), e) })
	observing.Wait()
}
