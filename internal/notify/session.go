package notify

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/jitter"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A session lasts from the opening of a mailbox to its closing, over all
// subscriptions in between. Its mailbox's mu guards it, except for cancel.
type session struct {
	cancel  context.CancelFunc
	sub     *subscription // nil: between two subscriptions
	fresh   bool          // no probe has arrived by sub yet
	failure error         // why the mailbox closed sub; nil: it did not

	// A subscription is misplaced if it is with another server than the locks.
	misplaced   int       // how many subscriptions in a row were
	misplacedAt time.Time // when the last one was found out

	// The mailbox keeps a misplaced subscription: another would be misplaced as
	// well, and messages arrive by this one.
	acceptMisplaced bool
}

// A subscription is one pub/sub connection of a session.
//
// go-redis holds the PubSub's mutex while it connects, so Close may block for as
// long as a timeout. In a synctest bubble that stops time for good. So other
// goroutines call abort, which first cancels the attempt to connect.
type subscription struct {
	*redis.PubSub
	ctx   context.Context
	abort context.CancelFunc // ends ctx; listen returns once it is connected and acknowledged
}

var errMisplaced = errors.New("subscribed to a different server than the one that has the locks")

// The pauses between two subscriptions double from firstRetry to lastRetry.
const (
	firstRetry = 4 * time.Millisecond
	lastRetry  = 4 * time.Second
)

// serve keeps the mailbox subscribed until the session ends with ctx, or the
// client is closed.
func (b *Subscriber) serve(ctx context.Context, s *session) {
	for pauses := backoff.New(firstRetry, lastRetry); ; {
		err := b.listen(ctx, s)
		if !b.unsubscribed(s, err, &pauses) || !backoff.Sleep(ctx, pauses.NextJittered()) {
			return
		}
	}
}

// unsubscribed records that the subscription of s has ended, by err. It reports
// whether the mailbox is to subscribe again.
func (b *Subscriber) unsubscribed(s *session, err error, pauses *backoff.Backoff) bool {
	var told []*Waiter
	defer func() { callAll(told) }() // without mu
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.session != s {
		return false
	}
	if s.failure != nil {
		err, s.failure = s.failure, nil
	}
	s.sub = nil
	b.direct.Store(false)
	switch {
	case b.open.Swap(false) || errors.Is(err, errMisplaced): // the next may be good
		*pauses = backoff.New(firstRetry, lastRetry)
	default:
		b.trouble = err
	}
	if errors.Is(err, redis.ErrClosed) { // the client is closed for good
		b.closeLocked()
	}
	told = b.inOrderLocked()
	return b.session == s
}

// listen subscribes, and takes in messages until the connection breaks or ctx
// ends. It returns why it ended.
func (b *Subscriber) listen(ctx context.Context, s *session) error {
	// Without a bound, a client of Sentinels may look for the master for most of a minute.
	connecting, cancel := context.WithTimeout(ctx, b.times.connect)
	sub := new(subscription)
	err := send.Guard(func() error {
		sub.PubSub = b.client.Subscribe(connecting, protocol.Channel(b.name))
		return nil
	})
	late := connecting.Err()
	if cancel(); err != nil {
		return err
	}
	defer sub.Close()
	if late != nil {
		return fmt.Errorf("no connection for the subscription within %v: %w", b.times.connect, late)
	}
	sub.ctx, sub.abort = context.WithCancel(ctx)
	defer sub.abort()
	b.subscribed(s, sub)
	// This waits for the acknowledgement. It connects first if Subscribe could not.
	if _, err := b.next(sub, b.times.patience); err != nil {
		return err
	}
	stop := context.AfterFunc(sub.ctx, func() { sub.Close() }) // go-redis ignores the context
	defer stop()
	return b.receiveAll(ctx, s, sub)
}

// receiveAll handles the messages of sub, and returns why it ended. It sends a probe
// at the start, and after each silence.
func (b *Subscriber) receiveAll(ctx context.Context, s *session, sub *subscription) error {
	go b.probe(ctx, s, sub)
	for limit, probed := b.times.patience, true; ; {
		message, err := b.next(sub, limit)
		if err != nil && (probed || !isTimeout(err)) {
			return err
		}
		switch message := message.(type) {
		case *redis.Message:
			limit, probed = b.times.silence, false
			if err := b.receive(s, message.Payload); err != nil {
				return err
			}
		case *redis.Subscription, nil: // nil: there was no message for a while
			go b.probe(ctx, s, sub)
			limit, probed = b.times.patience, true
		}
	}
}

// next waits up to limit for the next message of sub.
func (b *Subscriber) next(sub *subscription, limit time.Duration) (message any, err error) {
	ctx, cancel := context.WithTimeout(sub.ctx, limit+b.times.connect) // it may connect first
	defer cancel()
	err = send.Guard(func() (err error) {
		message, err = sub.ReceiveTimeout(ctx, limit)
		return err
	})
	return message, err
}

func isTimeout(err error) bool {
	var e net.Error
	return errors.As(err, &e) && e.Timeout()
}

// subscribed records that sub is the new subscription of s.
func (b *Subscriber) subscribed(s *session, sub *subscription) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s.sub = sub
	s.fresh = true
	b.subscription.Add(1)
}

// probe sends a probe by the server of one waiter's lock. If that fails, or is not
// answered soon, it tries the locks of other waiters: the failure may concern one
// lock, or one master of a cluster, alone. If all fail, it closes sub. If nobody
// waits any more, it ends the session. It ends soon after ctx, by the client's
// time-outs.
func (b *Subscriber) probe(ctx context.Context, s *session, sub *subscription) {
	const tries = 8
	var err error
	var late []<-chan error
	for _, prober := range b.probersOrClose(s, tries) {
		soon, cancel := context.WithTimeout(ctx, b.times.patience/tries)
		var answer <-chan error
		answer, err = send.Wait(soon, func() error { return b.probeBy(ctx, prober) })
		cancel()
		if err == nil || ctx.Err() != nil {
			return
		}
		if answer != nil {
			late = append(late, answer)
		}
	}
	for _, answer := range late {
		if err = <-answer; err == nil || ctx.Err() != nil {
			return
		}
	}
	b.mu.Lock()
	if b.session == s && s.sub == sub {
		s.failure = err // and not that sub is closed
	}
	b.mu.Unlock()
	sub.abort()
}

// probeBy sends one probe, and records the key prefix that its reply shows.
func (b *Subscriber) probeBy(ctx context.Context, prober Prober) error {
	prefix, err := prober.Probe(ctx, b.name)
	if err == nil {
		b.keyPrefix.Store(&prefix)
	}
	return err
}

// probersOrClose returns the probers of at most limit waiters, chosen at random.
// If nobody waits, it closes the mailbox instead: whether the subscription works
// cannot be found out. The next waiter opens the mailbox again.
func (b *Subscriber) probersOrClose(s *session, limit int) (probers []Prober) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.session == s && b.waiting == 0 {
		b.closeLocked()
	}
	for _, w := range b.inOrderLocked() {
		if w.waits && w.prober != nil {
			probers = append(probers, w.prober)
		}
	}
	for i := range min(limit, len(probers)) { // shuffle as far as needed
		j := i + int(jitter.Of(time.Duration(len(probers)-i)))
		probers[i], probers[j] = probers[j], probers[i]
	}
	return probers[:min(limit, len(probers))]
}

// receive takes in a message. It returns an error if the subscription is to be
// closed.
func (b *Subscriber) receive(s *session, message string) error {
	if subscribers, ok := protocol.ParseProbe(message); ok {
		return b.probeArrived(s, subscribers)
	}
	if n, ok := protocol.ParseNotification(message); ok {
		b.deliver(n)
	}
	return nil
}

// probeArrived opens the mailbox. subscribers is how many subscribers of the
// mailbox the server that sent the probe has. It returns an error if the
// subscription is misplaced and is to be closed.
func (b *Subscriber) probeArrived(s *session, subscribers int64) error {
	var told []*Waiter
	defer func() { callAll(told) }() // without mu
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.session != s {
		return nil
	}
	if s.fresh && subscribers > 0 {
		s.acceptMisplaced = false // this one is not misplaced
	}
	s.fresh = false
	b.trouble = nil
	if !b.cluster && subscribers == 0 && !s.acceptMisplaced {
		if b.countMisplacedLocked(s); !s.acceptMisplaced {
			return errMisplaced
		}
	}
	b.direct.Store(subscribers > 0 && !s.acceptMisplaced)
	b.forwarded.Store(!b.direct.Load())
	if !b.open.Swap(true) {
		told = b.inOrderLocked()
	}
	return nil
}

// countMisplacedLocked counts a subscription of s that is misplaced. It accepts
// the second in a row.
func (b *Subscriber) countMisplacedLocked(s *session) {
	now := time.Now()
	if now.Sub(s.misplacedAt) > b.times.misplaced {
		s.misplaced = 0
	}
	s.misplaced++
	s.misplacedAt = now
	if s.misplaced > 1 {
		s.acceptMisplaced = true
		b.direct.Store(false)
		b.forwarded.Store(true)
	}
}
