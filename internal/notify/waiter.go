package notify

import (
	"context"
	"hash/maphash"

	"github.com/warlock-go/warlock/internal/protocol"
)

// A Registration delivers the signals for one ID, while it waits and while it holds.
type Registration struct {
	subscriber *Subscriber
	id         string
	listener   Listener
	seq        uint64 // order of registration

	// Guarded by Subscriber.mu.
	prober  Prober // the lock that it last waited for, or nil
	waiting bool   // false while it is suspended
}

// A Signal with a positive Round is a grant for the waiter's request of that round.
// The zero Signal means that a waiter should retry, or, to a holder, that others
// may be waiting. Round 0 with Token 1 asks a holder whether its lock is in use. For Floor,
// see [protocol.AcquireReply].
type Signal struct{ Round, Token, Floor int64 }

// A Prober publishes a probe to a subscriber from the server that sends its grants.
type Prober interface {
	Probe(ctx context.Context, subscriber string) error
}

// A Listener receives the signals for the IDs that it has registered.
type Listener interface {
	// OnSignal must not block. It is called without Subscriber.mu held.
	OnSignal(id string, s Signal)
}

// ListenerFunc adapts a function to a Listener.
type ListenerFunc func(Signal)

// OnSignal calls f.
func (f ListenerFunc) OnSignal(_ string, s Signal) { f(s) }

// Register delivers the signals for id to a Listener until Unregister is
// called. It is suspended at first.
func (b *Subscriber) Register(id string, to Listener) *Registration {
	w := &Registration{subscriber: b, id: id, listener: to}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.registered++
	w.seq = b.registered
	b.waiters[id] = w
	return w
}

// Resume starts or resumes the wait for lock, and starts the subscriber if necessary.
func (w *Registration) Resume(lock Prober) {
	b := w.subscriber
	b.mu.Lock()
	defer b.mu.Unlock()
	w.waitLocked(lock)
}

func (w *Registration) waitLocked(lock Prober) {
	b := w.subscriber
	if b.waiters[w.id] != w { // no longer registered
		return
	}
	if !w.waiting {
		w.waiting = true
		b.waiting++
	}
	if b.session == nil {
		ctx, cancel := context.WithCancel(context.Background())
		b.session = &session{cancel: cancel}
		go b.serve(ctx, b.session)
	}
	w.prober = lock
}

// Suspend ends the wait. The ID stays registered, because it holds the lock.
func (w *Registration) Suspend() {
	b := w.subscriber
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiters[w.id] == w && w.waiting {
		w.waiting = false
		b.endWaitLocked()
	}
}

// A subscriber remembers the hashes of its latest maxEnded IDs, in case a late
// request queues one again. A grant to an older ID is left to expire.
const maxEnded = 1 << 16

var hashSeed = maphash.MakeSeed()

// Unregister ends the wait and the registration.
func (w *Registration) Unregister() {
	b := w.subscriber
	b.mu.Lock()
	defer b.mu.Unlock()
	w.unregisterLocked()
	b.ended = append(b.ended[max(0, len(b.ended)+1-maxEnded):], maphash.String(hashSeed, w.id))
}

func (w *Registration) unregisterLocked() {
	b := w.subscriber
	if b.waiters[w.id] != w { // no longer registered
		return
	}
	delete(b.waiters, w.id)
	if w.waiting {
		b.endWaitLocked()
	}
}

// OnRefusal reports whether the refused waiter will be notified of its grant.
// If the server saw no subscriber on the channel, the subscription is misplaced
// and may be replaced. subscription is the number that was current when the
// request was sent, because a refusal says nothing about a later subscription.
func (w *Registration) OnRefusal(
	refusal protocol.AcquireReply, subscription int64,
) (willNotify bool) {
	b := w.subscriber
	if refusal.Subscribed {
		return true
	}
	if sub := b.markMisplaced(subscription); sub != nil {
		sub.abort() // serve resubscribes
	}
	return b.forwarded.Load()
}

// markMisplaced records that the numbered subscription is misplaced, if it is current
// and was believed to be direct. It returns the subscription if that must be closed.
func (b *Subscriber) markMisplaced(number int64) *subscription {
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
	b.active.Store(false)
	s.failure = errMisplaced
	return s.sub
}
