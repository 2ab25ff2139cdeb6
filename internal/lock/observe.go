package lock

import (
	"context"
	"errors"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// Where there is an Observer, a call that locks takes a visit along in its
// context. Where there is none, nothing is made and no clock is read: each
// place that could tell something asks first whether anybody listens.

// An Event is something that happened to a lock in this process.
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

// An EventKind says what happened.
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

// A Path says how a call got a lock.
type Path int

// The paths.
const (
	ByFree Path = iota + 1
	ByQueue
	ByHandOff
	ByShare
	ByRetention
)

// An Observer is told of events.
type Observer = func(ctx context.Context, e Event)

// observed reports whether anybody is told of events.
func (t *terms) observed() bool { return t != nil && len(t.Observers) > 0 }

// announce tells all Observers of an event that no caller waits for. An Observer
// may end its goroutine, as t.FailNow does, so that goroutine does nothing else.
func (s site) announce(e Event) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.observe(context.Background(), e)
	}()
	<-done
}

// observe tells all Observers of e.
func (s site) observe(ctx context.Context, e Event) {
	e.Name, e.Key = s.Name, s.server.Key()
	for _, o := range s.Observers {
		s.tell(ctx, o, e)
	}
}

// tell tells one Observer of e. A panic of the Observer does no harm to the
// lock.
func (s site) tell(ctx context.Context, o Observer, e Event) {
	if err := send.Guard(func() error { o(ctx, e); return nil }); err != nil {
		s.log().Error("warlock: an Observer panicked", "panic", err)
	}
}

// A visit is a call that locks, as Observers are told of it.
type visit struct {
	began   time.Time
	refused bool // the goroutine waits on; the mu of the Lock guards it
	told    bool // Observers know that; the goroutine's own
	path    Path // by which the goroutine got the lock
	begun   bool // Observers are told that it has the lock
}

// visit has a goroutine get the lock, and Observers told of that.
func (l *Lock) visit(
	ctx context.Context, mode Mode, get func(*Lock, *waiter) (*Hold, error),
) (h *Hold, err error) {
	if !l.observed() {
		if h := l.atOnce(ctx, mode); h != nil {
			return h, nil
		}
	}
	w, returned := &waiter{mode: mode, call: call{ctx: ctx}}, false
	defer func() {
		if !returned { // this goroutine exits or panics
			l.giveUp(w)
		}
	}()
	if l.observed() {
		h, err = l.visitObserved(w, get)
	} else {
		h, err = get(l, w)
	}
	returned = true
	return h, err
}

// visitObserved is get, and tells Observers what comes of it.
func (l *Lock) visitObserved(
	w *waiter, get func(*Lock, *waiter) (*Hold, error),
) (h *Hold, err error) {
	w.visit = &visit{began: l.Clock.Now()}
	send.Call(func() error {
		h, err = get(l, w)
		return err
	}, func(err error) {
		e := Event{Kind: NotAcquired, Mode: w.mode, Waited: w.told, Err: err}
		e.Wait = l.Clock.Since(w.began)
		e.Owner = protocol.OwnerOf(w.refusal.holder)
		if h != nil {
			e.Kind, e.Path, e.Fence, e.TTL = Acquired, w.path, h.fence, l.ttl
			h.begin()
			w.begun = true
			if w.path == ByRetention {
				l.observe(w.ctx, Event{Kind: Returned, Mode: w.mode, Fence: h.fence})
			}
		}
		l.observe(w.ctx, e)
	})
	return h, err
}

// waits tells Observers once that w waits.
func (l *Lock) waits(w *waiter) {
	if !l.observed() || w.told {
		return
	}
	w.told = true
	l.observe(w.ctx, Event{Kind: Waiting, Mode: w.mode, Wait: l.Clock.Since(w.began)})
}

// wakeWaitersLocked wakes the goroutines that wait on, so that they tell
// Observers.
func (l *Lock) wakeWaitersLocked() {
	if !l.observed() {
		return
	}
	if len(l.line) > 0 && l.claim != nil {
		l.line[0].refusal = l.refusal
	}
	for _, w := range l.line {
		l.wakeLocked(w)
	}
}

// wakeLocked wakes w, which waits on, so that it tells Observers.
func (l *Lock) wakeLocked(w *waiter) {
	if l.observed() && !w.refused && w.woken != nil {
		w.refused = true
		w.woken <- struct{}{}
	}
}

// pathLocked returns by which path w gets the lock under g.
func (l *Lock) pathLocked(g *grant, w *waiter) Path {
	switch {
	case g.idle:
		return ByRetention
	case g.users > 0 && w.mode != Read:
		return ByHandOff
	case g.users > 0:
		return ByShare
	case g.alone:
		return ByFree
	}
	return ByQueue
}

// begin notes when a goroutine got the lock.
func (h *Hold) begin() {
	l := h.grant.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	h.shown.Store(true) // by its token
	h.grant.began = append(h.grant.began, l.Clock.Now())
}

// A leaving is a hold that a goroutine ends, as Observers are told of it.
type leaving struct {
	hold  *Hold
	mode  Mode
	began time.Time // when the goroutine got the lock; zero: nobody is told of it
	lost  error     // of readers: the lease had ended before, for this reason; nil: it had not
}

// leavingLocked returns the leaving of a goroutine that holds under h. Of
// several readers, it may be one that came before it.
func (h *Hold) leavingLocked() leaving {
	g := h.grant
	left := leaving{hold: h, mode: g.mode}
	if len(g.began) > 0 {
		left.began, g.began = g.began[0], g.began[1:]
	}
	return left
}

// leaves tells Observers that a goroutine has unlocked, with that error. They
// are told nothing of a hold that came to no goroutine: the wait had ended at
// its grant.
func (l *Lock) leaves(ctx context.Context, left leaving, err error) {
	if left.began.IsZero() || !l.observed() {
		return
	}
	if errors.Is(err, ErrLeaseLost) && !l.expired(err) {
		l.loses(left, err)
	}
	l.observe(ctx, Event{
		Kind: Released, Mode: left.mode, Fence: left.hold.fence, Held: l.since(left.began), Err: err,
	})
}

// loses tells Observers once that the lease of a hold has ended.
func (l *Lock) loses(left leaving, err error) {
	if left.hold.mourned.Swap(true) {
		return
	}
	l.announce(Event{
		Kind: Lost, Mode: left.mode, Fence: left.hold.fence, Held: l.since(left.began), Err: err,
	})
}

// since returns how long ago began was, and 0 if began is not known.
func (t *terms) since(began time.Time) time.Duration {
	if began.IsZero() {
		return 0
	}
	return t.Clock.Since(began)
}
