package notify

import (
	"context"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A Waiter is one ID that waits for one lock. It stays registered with its
// mailbox while it holds the lock.
type Waiter struct {
	mailbox *Subscriber
	id      string
	to      Listener
	number  uint64 // counts the waiters of the mailbox

	// Guarded by the mailbox's mu.
	prober Prober // of the lock that it last waited for; nil: it never waited
	waits  bool   // false: it is only registered, for it holds the lock
}

// A Signal tells a waiter that it was granted the lock, for its request of that
// round. A zero Signal tells it to ask again, and a holder that others may wait.
// Of round 0 and token 1 it asks a holder whether it has the lock in use.
type Signal struct{ Round, Token int64 }

// A Prober sends the mailbox a message by the server that would tell it of a
// grant.
type Prober interface {
	Probe(ctx context.Context, mailbox string) (keyPrefix string, err error)
}

// A Listener receives the signals for the IDs that it has registered.
type Listener interface {
	// OnSignal must not block. It is called without a mutex of the mailbox.
	OnSignal(id string, s Signal)
}

// ListenerFunc makes a function a Listener.
type ListenerFunc func(Signal)

// OnSignal calls f.
func (f ListenerFunc) OnSignal(_ string, s Signal) { f(s) }

// Register sends the signals for id to a Listener until the result leaves. The result does
// not wait.
func (b *Subscriber) Register(id string, to Listener) *Waiter {
	w := &Waiter{mailbox: b, id: id, to: to}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.registered++
	w.number = b.registered
	b.waiters[id] = w
	return w
}

// Resume lets the waiter wait for lock, and opens the mailbox if it is closed.
func (w *Waiter) Resume(lock Prober) {
	b := w.mailbox
	b.mu.Lock()
	defer b.mu.Unlock()
	w.waitLocked(lock)
}

func (w *Waiter) waitLocked(lock Prober) {
	b := w.mailbox
	if b.waiters[w.id] != w { // it has left
		return
	}
	if !w.waits {
		w.waits = true
		b.waiting++
	}
	if b.session == nil {
		ctx, cancel := context.WithCancel(context.Background())
		b.session = &session{cancel: cancel}
		go b.serve(ctx, b.session)
	}
	w.prober = lock
}

// Suspend ends the wait. The ID stays registered, for it holds the lock.
func (w *Waiter) Suspend() {
	b := w.mailbox
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiters[w.id] == w && w.waits {
		w.waits = false
		b.endWaitLocked()
	}
}

// Unregister ends the wait and the registration.
func (w *Waiter) Unregister() {
	b := w.mailbox
	b.mu.Lock()
	defer b.mu.Unlock()
	w.leaveLocked()
}

func (w *Waiter) leaveLocked() {
	b := w.mailbox
	if b.waiters[w.id] != w { // it has left before
		return
	}
	delete(b.waiters, w.id)
	if w.waits {
		b.endWaitLocked()
	}
}

// OnRefusal records whether the server that refused the waiter has a
// subscriber of the mailbox. It reports whether the waiter will be told of its
// grant nevertheless. If not, the mailbox subscribes anew. subscription is the
// number of the subscription when the request was sent: a refusal says nothing
// of a later one.
func (w *Waiter) OnRefusal(refusal protocol.Grant, subscription int64) (told bool) {
	b := w.mailbox
	if refusal.Subscribed {
		return true
	}
	if sub := b.misplaced(subscription); sub != nil {
		sub.abort() // serve goes on with another
	}
	return b.forwarded.Load()
}

// misplaced records that the subscription of that number is misplaced, if it is the
// current one and the mailbox took it for direct. It returns the subscription if
// it is to be closed, and nil otherwise.
func (b *Subscriber) misplaced(number int64) *subscription {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.session
	if b.cluster || b.subscription.Load() != number || !b.direct.Load() || s == nil {
		return nil
	}
	b.countMisplacedLocked(s)
	if s.acceptMisplaced {
		return nil
	}
	b.open.Store(false)
	s.failure = errMisplaced
	return s.sub
}
