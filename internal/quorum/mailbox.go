package quorum

import (
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/debt"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/trouble"
	"github.com/warlock-go/warlock/internal/wait"
)

// A Mailbox tells the IDs of a quorum that they may have the lock, and that others ask for
// it. It has a mailbox with each server, all of one name. Its methods do what those of
// [wait.Mailbox] do.
type Mailbox struct {
	name     string
	quorum   *Quorum
	sequence atomic.Uint64 // the number of the last ID
	Debts    debt.Debts    // releases that no majority has answered
	Troubles trouble.Log   // of the locks
}

// NewID returns an ID that no other acquisition has. No request needs to check whether
// the client may publish: that was found out with the server's memory.
func (b *Mailbox) NewID(label string) (id, channel string) {
	mute := false
	for _, s := range b.quorum.servers {
		mute = mute || s.box.Mute()
	}
	return protocol.NewID(b.name, b.sequence.Add(1), mute, label), ""
}

// PublishChecked does nothing: no request checks it.
func (b *Mailbox) PublishChecked(error) {}

// Open reports whether waiters hear of releases: whether a majority tells them.
func (b *Mailbox) Open() bool {
	return b.quorum.most(func(s *server) bool { return s.box.Open() })
}

// Reaches reports whether a majority of the servers reach the mailbox.
func (b *Mailbox) Reaches() bool {
	return b.quorum.most(func(s *server) bool { return s.box.Reaches() })
}

// Subscription returns nothing of use: each server is asked about its own.
func (b *Mailbox) Subscription() (number int64, ask bool) { return 0, false }

// TakeTrouble returns why waiters do not hear of releases from one of the servers, once
// for each, unless a majority tells them.
func (b *Mailbox) TakeTrouble() error {
	if b.quorum.most(func(s *server) bool { return s.box.Trouble() == nil }) {
		return nil
	}
	for _, s := range b.quorum.servers {
		if err := s.box.TakeTrouble(); err != nil {
			return err
		}
	}
	return nil
}

// KeepOpen opens the mailboxes, and keeps them open for about d from now.
func (b *Mailbox) KeepOpen(d time.Duration) {
	for _, s := range b.quorum.servers {
		s.box.KeepOpen(s.own, d)
	}
}

// Register sends the signals for id to a Listener until the result leaves. The result does not
// wait. Its methods do what those of [wait.Waiter] do.
func (b *Mailbox) Register(id string, to wait.Listener) *ID {
	b.quorum.mu.Lock()
	defer b.quorum.mu.Unlock()
	x := b.quorum.idLocked(id)
	x.user = to
	for _, p := range x.posts {
		p.member = p.server.box.Register(id, p)
	}
	return x
}

// TakeRefusal reports whether the waiter will be told when to ask.
func (x *ID) TakeRefusal(refusal protocol.Grant, _ int64) (told bool) { return refusal.Subscribed }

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

// Leave ends the wait and the registration.
func (x *ID) Leave() {
	for _, p := range x.posts {
		p.member.Leave()
	}
}
