package lock

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/debt"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/quorum"
	"github.com/warlock-go/warlock/internal/trouble"
	"github.com/warlock-go/warlock/internal/wait"
)

// A backend is where locks are kept: one server ([protocol.Lock] and
// [wait.Mailbox]), or a quorum of servers (package quorum). Nothing else in
// this package knows which.
type backend struct {
	// box tells IDs of their grants.
	box mailbox

	// debts are the releases that are owed.
	debts *debt.Debts

	// troubles are those of all locks of the client.
	troubles *trouble.Log

	// open returns the lock with a key, or an error if the key cannot be used.
	open func(key string) (server, error)
}

// A server is one lock where it is kept. [protocol.Lock] says what the methods
// do. They may be called concurrently.
type server interface {
	Key() string
	KeepsDeadlines() bool
	Unreachable() error
	Acquire(ctx context.Context, r protocol.Request) (protocol.Grant, error)
	Renew(ctx context.Context, r protocol.Renewal) (waiting bool, err error)
	RenewLater(ctx context.Context, r protocol.Renewal, done func(waiting bool, err error))
	Busy(ctx context.Context, id string, ttl time.Duration) error
	Blocks(ctx context.Context, id string) (bool, error)
	NewRelease(id string, used int64) *protocol.Release
	NewSoleRelease(id string) *protocol.Release
	NewLingeringRelease(id string, left func() time.Duration) *protocol.Release
	End(id string)
	Explain(doing string, err error) error
	ExplainEnd(ctx context.Context, doing string, problem error) error
	TakeNotes() []protocol.Note
}

// A mailbox tells IDs of their grants, and of others that ask. [wait.Mailbox]
// says what the methods do. They may be called concurrently.
type mailbox interface {
	NewID(label string) (id, channel string)
	PublishChecked(err error)
	Open() bool
	Reaches() bool
	Subscription() (number int64, ask bool)
	TakeTrouble() error
	KeepOpen(lock server, d time.Duration)
	Register(id string, to wait.Listener) member
}

// A member is one ID in a mailbox. [wait.Waiter] says what the methods do.
type member interface {
	TakeRefusal(refusal protocol.Grant, subscription int64) (told bool)
	Resume(lock server)
	Suspend()
	Leave()
}

// onServer returns the backend of one server, or of one cluster. It returns an error if o
// asks for what the client cannot do.
func onServer(client redis.UniversalClient, ttl time.Duration, o *Options) (backend, error) {
	replicas, err := protocol.NeedReplicas(client, o.Replicas, ttl)
	if err != nil {
		return backend{}, fmt.Errorf("warlock: WithReplicas for key %s: %w",
			protocol.Quote(o.Prefix), err)
	}
	sender, mailbox := o.sender(client), wait.Of(client)
	return backend{
		box:      box{mailbox},
		debts:    &mailbox.Debts,
		troubles: &mailbox.Troubles,
		open: func(key string) (server, error) {
			l, err := protocol.Over(sender, key)
			if err != nil {
				return nil, err
			}
			l.Accepted(mailbox.Accepted)
			l.Replicated(replicas)
			return l, nil
		},
	}, nil
}

// A box is the mailbox of one server, whose locks are each a [protocol.Lock].
type box struct{ *wait.Mailbox }

func (b box) KeepOpen(lock server, d time.Duration) {
	b.Mailbox.KeepOpen(lock.(*protocol.Lock), d)
}

func (b box) Register(id string, to wait.Listener) member {
	return subscriber{b.Mailbox.Register(id, to)}
}

// A subscriber is an ID in a box.
type subscriber struct{ *wait.Waiter }

func (w subscriber) Resume(lock server) { w.Waiter.Resume(lock.(*protocol.Lock)) }

// onQuorum returns the backend of a quorum, whose leases live for ttl. It panics
// if the clients can be no quorum.
func onQuorum(clients []redis.UniversalClient, ttl time.Duration, o *Options) backend {
	if err := quorum.Check(clients); err != nil {
		panic(fmt.Errorf("warlock: the quorum for key %s %w", protocol.Quote(o.Prefix), err))
	}
	if o.Replicas > 0 {
		panic(fmt.Errorf("warlock: WithReplicas for key %s, which a quorum keeps: leave the option out: "+
			"a majority of the servers has each grant", protocol.Quote(o.Prefix)))
	}
	q := quorum.Of(clients, o.Persistent)
	q.Prepare(max(ttl, o.MinHold)) // for so long a lock may stand
	senders := q.Senders(o.sender)
	return backend{
		box:      ballotBox{q.Mailbox()},
		debts:    &q.Mailbox().Debts,
		troubles: &q.Mailbox().Troubles,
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
type ballotBox struct{ *quorum.Mailbox }

func (b ballotBox) KeepOpen(_ server, d time.Duration) { b.Mailbox.KeepOpen(d) }

func (b ballotBox) Register(id string, to wait.Listener) member {
	return voter{b.Mailbox.Register(id, to)}
}

// A voter is an ID in a ballotBox.
type voter struct{ *quorum.ID }

func (v voter) Resume(server) { v.ID.Resume() }
