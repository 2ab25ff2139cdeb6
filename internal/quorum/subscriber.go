package quorum

import (
	"time"

	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Subscriber delivers the notifications of a quorum. It combines one
// [notify.Subscriber] per server, all with the same name, and mirrors their methods.
type Subscriber struct {
	name   string
	quorum *Quorum
}

// NewID returns a unique ID. channel is always empty, because the permission to
// publish is checked when a server's epoch is read.
func (sub *Subscriber) NewID(label string) (id, channel string) {
	cannotPublish := false
	for _, s := range sub.quorum.servers {
		cannotPublish = cannotPublish || s.subscriber.CannotPublish()
	}
	return protocol.NewID(sub.name, cannotPublish, label), ""
}

// PublishChecked does nothing; see NewID.
func (sub *Subscriber) PublishChecked(error) {}

// Active reports whether the subscribers of a majority of the servers are active.
func (sub *Subscriber) Active() bool {
	return sub.quorum.majorityOf(func(s *server) bool { return s.subscriber.Active() })
}

// Subscription returns zero values: each peer checks its own server's subscription.
func (sub *Subscriber) Subscription() (number int64, check bool) { return 0, false }

// TakeErr returns why one of the servers cannot notify waiters, once per
// server. It returns nil as long as a majority can.
func (sub *Subscriber) TakeErr() error {
	if sub.quorum.majorityOf(func(s *server) bool { return s.subscriber.Err() == nil }) {
		return nil
	}
	for _, s := range sub.quorum.servers {
		if err := s.subscriber.TakeErr(); err != nil {
			return err
		}
	}
	return nil
}

// KeepActive starts the subscribers and keeps them active for about d.
func (sub *Subscriber) KeepActive(_ notify.Prober, d time.Duration) {
	for _, s := range sub.quorum.servers {
		s.subscriber.KeepActive(s.epochLock, d)
	}
}

// Register delivers the signals for id to a Listener until Unregister is called.
// The result is an *ID, which is suspended at first.
func (sub *Subscriber) Register(id string, to notify.Listener) notify.Registration {
	sub.quorum.mu.Lock()
	defer sub.quorum.mu.Unlock()
	x := sub.quorum.idLocked(id)
	x.target = to
	for _, p := range x.peers {
		p.waiter = p.server.subscriber.Register(id, p)
	}
	return x
}

// OnRefusal reports whether the waiter will be notified when to retry.
func (x *ID) OnRefusal(refusal protocol.AcquireReply, _ int64) bool { return refusal.Subscribed }

// Resume starts or resumes the wait.
func (x *ID) Resume(notify.Prober) {
	for _, p := range x.peers {
		p.waiter.Resume(p.server.epochLock)
	}
}

// Suspend ends the wait. The ID stays registered, because it holds the lock.
func (x *ID) Suspend() {
	for _, p := range x.peers {
		p.waiter.Suspend()
	}
}

// Unregister ends the wait and the registration.
func (x *ID) Unregister() {
	for _, p := range x.peers {
		p.waiter.Unregister()
	}
}

// Disown ends the registration of an ID that is left to expire.
func (x *ID) Disown() {
	for _, p := range x.peers {
		p.waiter.Disown()
	}
}
