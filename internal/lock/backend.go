package lock

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/quorum"
)

// A backend is where locks are kept: one server ([protocol.Lock] and
// [notify.Mailbox]), or a quorum of servers (package quorum). Nothing else in
// this package knows which.
type backend struct {
	// box tells IDs of their grants.
	box mailbox

	// debts are the releases that are owed.
	debts *cleanup.ReleaseQueue

	// troubles are those of all locks of the client.
	troubles *lograte.Limiter

	// open returns the lock with a key, or an error if the key cannot be used.
	open func(key string) (server, error)
}

// A server is one lock where it is kept. [protocol.Lock] says what the methods
// do. They may be called concurrently.
type server interface {
	Key() string
	HonorsDeadline() bool
	Unreachable() error
	Acquire(ctx context.Context, r protocol.Request) (protocol.Grant, error)
	Renew(ctx context.Context, r protocol.Renewal) (waiting bool, err error)
	RenewAsync(ctx context.Context, r protocol.Renewal, done func(waiting bool, err error))
	ReportInUse(ctx context.Context, id string, ttl time.Duration) error
	Blocks(ctx context.Context, id string) (bool, error)
	NewRelease(id string, used int64) *protocol.Release
	NewUncontendedRelease(id string) *protocol.Release
	NewMinHoldRelease(id string, left func() time.Duration) *protocol.Release
	End(id string)
	WrapError(doing string, err error) error
	WrapContextError(ctx context.Context, doing string, problem error) error
	TakeVotingChanges() []protocol.VotingChange
}

// A mailbox tells IDs of their grants, and of others that ask. [notify.Mailbox]
// says what the methods do. They may be called concurrently.
type mailbox interface {
	NewID(label string) (id, channel string)
	PublishChecked(err error)
	Active() bool
	Reachable() bool
	Subscription() (number int64, ask bool)
	TakeErr() error
	KeepActive(lock server, d time.Duration)
	Register(id string, to notify.Listener) member
}

// A member is one ID in a mailbox. [notify.Waiter] says what the methods do.
type member interface {
	OnRefusal(refusal protocol.Grant, subscription int64) (told bool)
	Resume(lock server)
	Suspend()
	Unregister()
}

// onServer returns the backend of one server, or of one cluster. It returns an error if o
// asks for what the client cannot do.
func onServer(client redis.UniversalClient, ttl time.Duration, o *Options) (backend, error) {
	replicas, err := protocol.NewReplicas(client, o.Replicas, ttl)
	if err != nil {
		return backend{}, fmt.Errorf("warlock: WithReplicas for key %s: %w",
			protocol.Quote(o.Prefix), err)
	}
	sender, mailbox := o.sender(client), notify.For(client)
	return backend{
		box:      box{mailbox},
		debts:    &mailbox.Releases,
		troubles: &mailbox.Log,
		open: func(key string) (server, error) {
			l, err := protocol.NewWithSender(sender, key)
			if err != nil {
				return nil, err
			}
			l.SharePermissions(mailbox.Permissions)
			l.RequireReplicas(replicas)
			return l, nil
		},
	}, nil
}

// A box is the mailbox of one server, whose locks are each a [protocol.Lock].
type box struct{ *notify.Subscriber }

func (b box) KeepActive(lock server, d time.Duration) {
	b.Subscriber.KeepActive(lock.(*protocol.Lock), d)
}

func (b box) Register(id string, to notify.Listener) member {
	return subscriber{b.Subscriber.Register(id, to)}
}

// A subscriber is an ID in a box.
type subscriber struct{ *notify.Waiter }

func (w subscriber) Resume(lock server) { w.Waiter.Resume(lock.(*protocol.Lock)) }

// onQuorum returns the backend of a quorum, whose leases live for ttl. It panics
// if the clients can be no quorum.
func onQuorum(clients []redis.UniversalClient, ttl time.Duration, o *Options) backend {
	if err := quorum.Check(clients); err != nil {
		panic(fmt.Errorf("warlock: the quorum for key %s %w", protocol.Quote(o.Prefix), err))
	}
	if o.Replicas > 0 {
		panic(fmt.Errorf("warlock: WithReplicas for key %s: not supported on a quorum: "+
			"each lock is already on a majority of the servers", protocol.Quote(o.Prefix)))
	}
	q := quorum.For(clients, o.Persistent)
	q.Prepare(max(ttl, o.MinHold)) // for so long a lock may stand
	senders := q.Senders(o.sender)
	return backend{
		box:      ballotBox{q.Subscriber()},
		debts:    &q.Subscriber().Releases,
		troubles: &q.Subscriber().Log,
		open: func(key string) (server, error) {
			l, err := q.Lock(senders, key)
			if err != nil {
				return nil, err
			}
			return l, nil
		},
	}
}

// A ballotBox is the mailbox of a quorum.
type ballotBox struct{ *quorum.Subscriber }

func (b ballotBox) KeepActive(_ server, d time.Duration) { b.Subscriber.KeepActive(d) }

func (b ballotBox) Register(id string, to notify.Listener) member {
	return voter{b.Subscriber.Register(id, to)}
}

// A voter is an ID in a ballotBox.
type voter struct{ *quorum.ID }

func (v voter) Resume(server) { v.ID.Resume() }
