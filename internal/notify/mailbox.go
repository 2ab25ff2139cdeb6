// Package notify is how a waiter learns that it has a lock, or should ask for it
// again: its client's mailbox tells it.
package notify

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/lograte"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// The times of a mailbox. They are in real time, whatever clock a lock has,
// because they concern a connection.
type times struct {
	linger    time.Duration // how long the mailbox stays open after the last wait
	connect   time.Duration // how long it waits for a connection to subscribe by
	silence   time.Duration // after how long without a message it sends a probe
	patience  time.Duration // how long it waits for a probe or an acknowledgement
	publish   time.Duration // how long it trusts a check that the client may publish
	misplaced time.Duration // how long it remembers a misplaced subscription
	orphan    time.Duration // how long it tries to release an orphaned grant
}

var defaults = times{
	linger: time.Second, connect: 5 * time.Second, silence: 10 * time.Second, patience: 3 * time.Second,
	publish: time.Minute, misplaced: time.Minute, orphan: 10 * time.Second,
}

// A Subscriber tells the waiters of one client that they were granted a lock. It
// has one subscription, however many locks and waiters there are. The first
// waiter that joins opens the mailbox. It closes soon after the last wait has
// ended, and opens again after its connection broke.
//
// A mailbox sends itself a message, a probe. A script on the server of a
// waiter's lock publishes it, as that server would publish a grant. The mailbox
// is open once its first probe has arrived. So it does not open if the client
// may not publish, or if its subscription is with a server that no grant
// reaches. It sends a probe again when it has heard nothing for a while.
//
// A message is a hint: it may be lost, doubled or late. These rules hold:
//
//  1. The mailbox signals each waiter when it opens, and when it breaks. A
//     waiter that then asks for its lock misses no earlier grant.
//  2. A waiter may join an open mailbox before it sends a request. Then it is
//     told of each grant that follows the request, unless the mailbox breaks.
//  3. The mailbox releases a grant to an ID that is not registered.
//  4. An ID is registered from before its first queueing request is sent until its
//     release is answered.
//
// Its methods may be called concurrently.
type Subscriber struct {
	client   redis.UniversalClient
	name     string
	sequence atomic.Uint64 // the number of the last ID
	cluster  bool          // each node forwards what is published, so no subscription is misplaced
	times    times
	release  func(lock *protocol.Lock, id string) *protocol.Release

	// Releases are those of the client.
	Releases cleanup.ReleaseQueue

	// Log are those of the client's locks.
	Log lograte.Limiter

	// Permissions is what the locks of the client share, see [protocol.Lock.Accepted]. It
	// outlives the mailbox, which may be collected between two calls of Acquire.
	Permissions *protocol.Permissions

	// Read without mu, written with mu held.
	open         atomic.Bool
	subscription atomic.Int64 // the number of the last subscription, from 1
	direct       atomic.Bool  // the subscription is with the server of the locks
	forwarded    atomic.Bool  // messages of other servers arrive as well

	// Written by PublishChecked.
	cannotPublish atomic.Bool
	checkedAt     atomic.Int64 // in ns of Unix time; 0: never

	keyPrefix atomic.Pointer[string] // that hooks of the client add; nil: no probe was answered

	keptUntil atomic.Int64 // when kept ends, in ns of Unix time; written with mu held

	mu           sync.Mutex // guards the following
	waiters      map[string]*Waiter
	registered   uint64      // how many waiters there have been
	waiting      int         // how many of the waiters wait
	kept         *Waiter     // waits for nothing, see KeepActive; nil: the mailbox may close
	keptTimer    *time.Timer // ends kept; armed while there is one
	session      *session    // nil: closed
	idle         *time.Timer // closes the session; armed when the last wait ends
	trouble      error       // why waiters must ask at intervals; nil: they need not
	troubleTaken bool        // TakeErr has returned an error
}

var (
	mailboxes send.PerClient[Subscriber]
	rights    send.ClientState[protocol.Permissions]
)

// For returns the mailbox of client.
func For(client redis.UniversalClient) *Subscriber { return mailboxes.Of(client, newMailbox) }

func newMailbox(client redis.UniversalClient) *Subscriber {
	return NewSubscriber(client, uuid.NewString(), func(lock *protocol.Lock, id string) *protocol.Release {
		return lock.NewRelease(id, 0)
	})
}

// NewSubscriber returns a new mailbox of client with a name that no mailbox of this client has.
// release returns the release of an ID that was granted a lock and is not registered.
func NewSubscriber(
	client redis.UniversalClient, name string,
	release func(lock *protocol.Lock, id string) *protocol.Release,
) *Subscriber {
	_, cluster := send.Underlying(client).(*redis.ClusterClient)
	return &Subscriber{
		client:  client,
		name:    name,
		cluster: cluster,
		release: release,
		times:   defaults,
		waiters: make(map[string]*Waiter),

		Permissions: rights.Of(client),
	}
}

// Name returns the name, with which each ID of the mailbox begins.
func (b *Subscriber) Name() string { return b.name }

// NewID returns an ID that no other acquisition has. It names its mailbox, says
// whether the client may publish, and ends with the label.
//
// channel is the mailbox's channel if the request of the ID is to check whether
// the client may publish, and empty otherwise. The caller reports the result to
// PublishChecked.
func (b *Subscriber) NewID(label string) (id, channel string) {
	if time.Now().UnixNano()-b.checkedAt.Load() >= int64(b.times.publish) {
		channel = protocol.Channel(b.name)
	}
	return protocol.NewID(b.name, b.sequence.Add(1), b.cannotPublish.Load(), label), channel
}

// PublishChecked records whether the client may publish: err is why it may not,
// or nil. NewID goes by that until the next check.
func (b *Subscriber) PublishChecked(err error) {
	b.cannotPublish.Store(err != nil)
	b.checkedAt.Store(time.Now().UnixNano())
	if err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.trouble = err
	}
}

// Active reports whether waiters are told of their grants.
func (b *Subscriber) Active() bool { return b.open.Load() }

// CannotPublish reports whether the client may not publish, as far as is known.
func (b *Subscriber) CannotPublish() bool { return b.cannotPublish.Load() }

// Reachable reports whether the server of the locks reaches the mailbox, as far as
// is known.
func (b *Subscriber) Reachable() bool {
	return b.open.Load() && (b.cluster || b.direct.Load() || b.forwarded.Load())
}

// Subscription returns the number of the current subscription, counted from 1.
// ask says that a request should ask its server whether it has a subscriber of
// the mailbox.
func (b *Subscriber) Subscription() (number int64, ask bool) {
	return b.subscription.Load(), !b.cluster && b.direct.Load() && b.open.Load()
}

// Err returns why waiters are not told of their grants, or nil.
func (b *Subscriber) Err() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.trouble
}

// TakeErr returns why waiters are not told of their grants. It does so once
// in the life of the mailbox, and returns nil otherwise.
func (b *Subscriber) TakeErr() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.trouble == nil || b.troubleTaken {
		return nil
	}
	b.troubleTaken = true
	return b.trouble
}

// deliver passes a notice to its waiter. It releases a grant to an ID that is
// not registered.
func (b *Subscriber) deliver(n protocol.Notification) {
	b.mu.Lock()
	w := b.waiters[n.ID]
	b.mu.Unlock()
	switch {
	case w != nil:
		w.to.OnSignal(w.id, Signal{Round: n.Round, Token: n.Token})
	case n.Round > 0:
		go b.releaseOrphan(n)
	}
}

// releaseOrphan releases a grant to an ID that is not registered.
func (b *Subscriber) releaseOrphan(n protocol.Notification) {
	if prefix := b.keyPrefix.Load(); prefix != nil { // the client will add it again
		n.Key = strings.TrimPrefix(n.Key, *prefix)
	}
	lock, err := protocol.New(b.client, n.Key)
	if err != nil { // another program sent the notice
		return
	}
	lock.SharePermissions(b.Permissions)
	b.Releases.Add(b.release(lock, n.ID), 0, b.times.orphan, func(error) {})
}

// callAll tells waiters to ask again, and holders that others may wait.
func callAll(waiters []*Waiter) {
	for _, w := range waiters {
		w.to.OnSignal(w.id, Signal{})
	}
}

// inOrderLocked returns the waiters in the order in which they joined.
func (b *Subscriber) inOrderLocked() []*Waiter {
	return slices.SortedFunc(maps.Values(b.waiters), func(v, w *Waiter) int {
		return cmp.Compare(v.number, w.number)
	})
}

// KeepActive opens the mailbox, and keeps it open for about d from now. lock stands
// for the locks that need it open.
func (b *Subscriber) KeepActive(lock Prober, d time.Duration) {
	now := time.Now().UnixNano()
	if b.keptUntil.Load()-now > int64(d-d/4) { // most calls change nothing
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keptUntil.Store(max(b.keptUntil.Load(), now+int64(d)))
	if b.kept == nil {
		b.registered++
		b.kept = &Waiter{
			mailbox: b, id: b.name, to: ListenerFunc(func(Signal) {}), number: b.registered,
		}
		b.waiters[b.name] = b.kept
		b.keptTimer = time.AfterFunc(d, b.endKept)
	}
	b.kept.waitLocked(lock)
}

// endKept ends what KeepActive has begun, unless that was called again.
func (b *Subscriber) endKept() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if left := b.keptUntil.Load() - time.Now().UnixNano(); left > 0 && b.session != nil {
		b.keptTimer.Reset(time.Duration(left))
		return
	}
	b.keptUntil.Store(0)
	b.kept.leaveLocked()
	b.kept = nil
}

// endWaitLocked counts a wait that has ended, and lets the mailbox close after
// the last.
func (b *Subscriber) endWaitLocked() {
	b.waiting--
	if b.waiting > 0 {
		return
	}
	if b.idle == nil {
		b.idle = time.AfterFunc(b.times.linger, b.closeIdle)
	} else {
		b.idle.Reset(b.times.linger)
	}
}

// closeIdle closes the mailbox if nobody waits.
func (b *Subscriber) closeIdle() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting == 0 && b.session != nil {
		b.closeLocked()
	}
}

func (b *Subscriber) closeLocked() {
	b.session.cancel()
	b.session = nil
	b.open.Store(false)
	b.direct.Store(false)
}
