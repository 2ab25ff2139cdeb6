package lock

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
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

// observers emits the events of one key. Hot paths check CallOptions.observed first, so that a
// lock without observers builds no event and reads no clock.
type observers logger

// An observedCall is the part of a waiter that its events need.
type observedCall struct {
	start    time.Time
	mustWait bool // the goroutine was woken to emit Waiting; guarded like the waiter
	waiting  bool // Waiting was emitted
	acquired bool // Acquired was emitted
}

// emit calls each Observer with e. It recovers and logs their panics.
func (o observers) emit(ctx context.Context, e Event) {
	e.Name = o.opts.Name
	e.Key = o.key
	for _, observe := range o.opts.Observers {
		err := send.Guard(func() error {
			observe(ctx, e)
			return nil
		})
		if err != nil {
			logger(o).unlimited(slog.LevelError, "warlock: an Observer panicked", "panic", err)
		}
	}
}

// emitIsolated emits a background event on a goroutine of its own, and waits.
// An Observer that calls runtime.Goexit, as t.FailNow does, then does no harm.
func (o observers) emitIsolated(e Event) {
	var observing sync.WaitGroup
	observing.Go(func() { o.emit(context.Background(), e) })
	observing.Wait()
}

// waiting emits Waiting, once per call.
func (o observers) waiting(w *waiter) {
	if o.opts.observed() && !w.observed.waiting {
		w.observed.waiting = true
		o.emit(w.ctx, Event{Kind: Waiting, Mode: w.mode, Wait: o.cfg.clock.Since(w.observed.start)})
	}
}

// callEnded emits Acquired, or NotAcquired if h is nil.
func (o observers) callEnded(w *waiter, h *Hold, err error) {
	e := Event{Kind: NotAcquired, Mode: w.mode, Waited: w.observed.waiting, Err: err}
	e.Wait = o.cfg.clock.Since(w.observed.start)
	if r := &w.result.refusal; !r.left {
		e.Owner = protocol.OwnerOf(r.holder)
	}
	if h != nil {
		e.Kind = Acquired
		e.Path = w.result.path
		e.Fence = h.token
		e.TTL = o.cfg.ttl
		h.grant.lock.locked(func() {
			h.exposed.Store(true) // the event reveals its token
			h.grant.holdStarts = append(h.grant.holdStarts, o.cfg.clock.Now())
		})
		w.observed.acquired = true
		if e.Path == ByRetention {
			o.emit(w.ctx, Event{Kind: Returned, Mode: w.mode, Fence: h.token})
		}
	}
	o.emit(w.ctx, e)
}

// path returns how the next holder of g gets the lock.
func (g *grant) path() Path {
	switch {
	case g.retention.idle:
		return ByRetention
	case g.uses > 0 && g.mode != Read:
		return ByHandOff
	case g.uses > 0:
		return ByShare
	case g.uncontended:
		return ByFree
	}
	return ByQueue
}

// released emits Released, preceded by Lost if err reveals an unreported loss.
// It emits nothing for a hold that had no Acquired event.
func (o observers) released(ctx context.Context, ended endedHold, err error) {
	if ended.start.IsZero() {
		return
	}
	if errors.Is(err, ErrLeaseLost) && !o.opts.isNormalExpiry(err) {
		o.lost(ended, err)
	}
	o.emit(ctx, o.endEvent(Released, ended, err))
}

// lost emits Lost, once per hold.
func (o observers) lost(ended endedHold, err error) {
	if !ended.hold.lossReported.Swap(true) {
		o.emitIsolated(o.endEvent(Lost, ended, err))
	}
}

func (o observers) endEvent(kind EventKind, ended endedHold, err error) Event {
	e := Event{Kind: kind, Mode: ended.mode, Fence: ended.hold.token, Err: err}
	if !ended.start.IsZero() {
		e.Held = o.cfg.clock.Since(ended.start)
	}
	return e
}
