package quorum

import (
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
)

// A Subscriber tells the IDs of a quorum that they may have the lock, and that others ask for
// it. It has a mailbox with each server, all of one name. Its methods do what those of
// [notify.Mailbox] do.
type Subscriber struct {
	name     string
	quorum   *Quorum
	sequence atomic.Uint64        // the number of the last ID
	Releases cleanup.ReleaseQueue // releases that no majority has answered
	Log      lograte.Limiter      // of the locks
}

// NewID returns an ID that no other acquisition has. No request needs to check whether
// the client may publish: that was found out with the server's memory.
func (b *Subscriber) NewID(label string) (id, channel string) {
	mute := false
	for _, s := range b.quorum.servers {
		mute = mute || s.box.CannotPublish()
	}
	return protocol.NewID(b.name, b.sequence.Add(1), mute, label), ""
}

// PublishChecked does nothing: no request checks it.
func (b *Subscriber) PublishChecked(error) {}

// Active reports whether waiters hear of releases: whether a majority tells them.
func (b *Subscriber) Active() bool {
	return b.quorum.most(func(s *server) bool { return s.box.Active() })
}

// Reachable reports whether a majority of the servers reach the mailbox.
func (b *Subscriber) Reachable() bool {
	return b.quorum.most(func(s *server) bool { return s.box.Reachable() })
}

// Subscription returns nothing of use: each server is asked about its own.
func (b *Subscriber) Subscription() (number int64, ask bool) { return 0, false }

// TakeErr returns why waiters do not hear of releases from one of the servers, once
// for each, unless a majority tells them.
func (b *Subscriber) TakeErr() error {
	if b.quorum.most(func(s *server) bool { return s.box.Err() == nil }) {
		return nil
	}
	for _, s := range b.quorum.servers {
		if err := s.box.TakeErr(); err != nil {
			return err
		}
	}
	return nil
}

// KeepActive opens the mailboxes, and keeps them open for about d from now.
func (b *Subscriber) KeepActive(d time.Duration) {
	for _, s := range b.quorum.servers {
		s.box.KeepActive(s.own, d)
	}
}

// Register sends the signals for id to a Listener until the result leaves. The result does not
// wait. Its methods do what those of [notify.Waiter] do.
func (b *Subscriber) Register(id string, to notify.Listener) *ID {
	b.quorum.mu.Lock()
	defer b.quorum.mu.Unlock()
	x := b.quorum.idLocked(id)
	x.user = to
	for _, p := range x.posts {
		p.member = p.server.box.Register(id, p)
	}
	return x
}

// OnRefusal reports whether the waiter will be told when to ask.
func (x *ID) OnRefusal(refusal protocol.Grant, _ int64) (told bool) { return refusal.Subscribed }

// Resume lets a suspended waiter wait again.
func (x *ID) Resume() {
	for _, p := range x.posts {
		p.member.Resume(p.server.own)
	}
}

// Suspend ends the wait. The ID stays registered, for it holds the lock.
func (x *ID) Suspend() {
	for _, p := range x.posts {
		p.member.Suspend()
	}
}

// Unregister ends the wait and the registration.
func (x *ID) Unregister() {
	for _, p := range x.posts {
		p.member.Unregister()
	}
}
