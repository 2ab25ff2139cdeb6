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

// A session lasts from the start of a Subscriber until it stops, across
// resubscriptions. Subscriber.mu guards all fields but cancel.
type session struct {
	cancel   context.CancelFunc
	sub      *subscription // nil between two subscriptions
	unprobed bool          // no probe has arrived on sub yet
	failure  error         // why the subscriber closed sub, or nil

	// A subscription is misplaced if it is on a different server than the locks.
	misplaced   int       // consecutive misplaced subscriptions
	misplacedAt time.Time // when the last one was detected

	// acceptMisplaced keeps a misplaced subscription, because messages do
	// arrive on it and the next one would be misplaced too.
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
	abort context.CancelFunc // cancels ctx; listen returns once connected and acknowledged
}

var errMisplaced = errors.New("subscribed to a different server than the one that has the locks")

// The range of the backoff between two subscriptions.
const (
	minRetryDelay = 4 * time.Millisecond
	maxRetryDelay = 4 * time.Second
)

// serve keeps resubscribing until ctx ends or the client is closed.
func (b *Subscriber) serve(ctx context.Context, s *session) {
	for delays := backoff.New(minRetryDelay, maxRetryDelay); ; {
		err := b.listen(ctx, s)
		if !b.onDisconnect(s, err, &delays) || !backoff.Sleep(ctx, delays.NextJittered()) {
			return
		}
	}
}

// onDisconnect handles the end of a subscription, and reports whether to resubscribe.
func (b *Subscriber) onDisconnect(s *session, err error, delays *backoff.Backoff) bool {
	var waiters []*Registration
	defer func() { signalAll(waiters) }() // after mu is unlocked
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
	case b.active.Swap(false) || errors.Is(err, errMisplaced): // the next one may work
		*delays = backoff.New(minRetryDelay, maxRetryDelay)
	default:
		b.err = err
	}
	if errors.Is(err, redis.ErrClosed) { // the client is closed for good
		b.stopLocked()
	}
	waiters = b.inOrderLocked()
	return b.session == s
}

// listen subscribes and handles messages until the connection fails or ctx ends.
func (b *Subscriber) listen(ctx context.Context, s *session) error {
	// Without a timeout, a Sentinel client may seek the master for nearly a minute.
	connecting, cancel := context.WithTimeout(ctx, b.timeouts.connect)
	sub := new(subscription)
	err := send.Guard(func() error {
		sub.PubSub = b.client.Subscribe(connecting, protocol.Channel(b.name))
		return nil
	})
	connectErr := connecting.Err()
	if cancel(); err != nil {
		return err
	}
	defer sub.Close()
	if connectErr != nil {
		return fmt.Errorf("no connection for the subscription within %v: %w",
			b.timeouts.connect, connectErr)
	}
	sub.ctx, sub.abort = context.WithCancel(ctx)
	defer sub.abort()
	b.onSubscribe(s, sub)
	// Wait for the acknowledgment. This connects first if Subscribe could not.
	if _, err := b.next(sub, b.timeouts.reply); err != nil {
		return err
	}
	stop := context.AfterFunc(sub.ctx, func() { sub.Close() }) // go-redis ignores the context
	defer stop()
	return b.receiveAll(ctx, s, sub)
}

// receiveAll handles the messages of sub until it fails. It sends a probe at
// the start, and whenever no message has arrived for timeouts.probeAfter.
func (b *Subscriber) receiveAll(ctx context.Context, s *session, sub *subscription) error {
	go b.probe(ctx, s, sub)
	for limit, probed := b.timeouts.reply, true; ; {
		message, err := b.next(sub, limit)
		if err != nil && (probed || !isTimeout(err)) {
			return err
		}
		switch message := message.(type) {
		case *redis.Message:
			limit, probed = b.timeouts.probeAfter, false
			if err := b.receive(s, message.Payload); err != nil {
				return err
			}
		case *redis.Subscription, nil: // nil after a timeout
			go b.probe(ctx, s, sub)
			limit, probed = b.timeouts.reply, true
		}
	}
}

// next waits up to limit for the next message of sub.
func (b *Subscriber) next(sub *subscription, limit time.Duration) (message any, err error) {
	ctx, cancel := context.WithTimeout(sub.ctx, limit+b.timeouts.connect) // it may connect first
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

func (b *Subscriber) onSubscribe(s *session, sub *subscription) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s.sub = sub
	s.unprobed = true
	b.subscription.Add(1)
}

// probe sends a probe through the server of one waiter's lock. If that fails or
// is slow, it tries other waiters' locks, because the failure may affect only one
// lock or one cluster node. If all fail, it closes sub. If nobody is waiting, it
// ends the session. After ctx ends, it returns within the client's timeouts.
func (b *Subscriber) probe(ctx context.Context, s *session, sub *subscription) {
	const maxProbers = 8
	var err error
	var late []<-chan error
	for _, prober := range b.probersOrStop(s, maxProbers) {
		probeCtx, cancel := context.WithTimeout(ctx, b.timeouts.reply/maxProbers)
		var result <-chan error
		result, err = send.Wait(probeCtx, func() error { return prober.Probe(ctx, b.name) })
		cancel()
		if err == nil || ctx.Err() != nil {
			return
		}
		if result != nil {
			late = append(late, result)
		}
	}
	for _, result := range late {
		if err = <-result; err == nil || ctx.Err() != nil {
			return
		}
	}
	b.mu.Lock()
	if b.session == s && s.sub == sub {
		s.failure = err // report this instead of the closed connection
	}
	b.mu.Unlock()
	sub.abort()
}

// probersOrStop returns the probers of up to limit random waiters. If nobody is
// waiting, the subscription cannot be tested, so it stops the subscriber until
// the next wait.
func (b *Subscriber) probersOrStop(s *session, limit int) (probers []Prober) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.session == s && b.waiting == 0 {
		b.stopLocked()
	}
	for _, w := range b.inOrderLocked() {
		if w.waiting && w.prober != nil {
			probers = append(probers, w.prober)
		}
	}
	for i := range min(limit, len(probers)) { // shuffle as far as needed
		j := i + int(jitter.Of(time.Duration(len(probers)-i)))
		probers[i], probers[j] = probers[j], probers[i]
	}
	return probers[:min(limit, len(probers))]
}

// receive handles a message. It returns an error if the subscription must be closed.
func (b *Subscriber) receive(s *session, message string) error {
	if subscribers, ok := protocol.ParseProbe(message); ok {
		return b.onProbe(s, subscribers)
	}
	if n, ok := protocol.ParseNotification(message); ok {
		b.deliver(n)
	}
	return nil
}

// onProbe makes the subscriber active, or returns errMisplaced if the subscription must
// be closed. subscribers is the channel's subscriber count on the publishing server.
func (b *Subscriber) onProbe(s *session, subscribers int64) error {
	var waiters []*Registration
	defer func() { signalAll(waiters) }() // after mu is unlocked
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.session != s {
		return nil
	}
	if s.unprobed && subscribers > 0 {
		s.acceptMisplaced = false // this one is not misplaced
	}
	s.unprobed = false
	b.err = nil
	if !b.cluster && subscribers == 0 && !s.acceptMisplaced {
		if b.countMisplacedLocked(s); !s.acceptMisplaced {
			return errMisplaced
		}
	}
	b.direct.Store(subscribers > 0 && !s.acceptMisplaced)
	b.forwarded.Store(!b.direct.Load())
	if !b.active.Swap(true) {
		waiters = b.inOrderLocked()
	}
	return nil
}

// countMisplacedLocked counts a misplaced subscription. The second in a row is kept.
func (b *Subscriber) countMisplacedLocked(s *session) {
	now := time.Now()
	if now.Sub(s.misplacedAt) > b.timeouts.misplaced {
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
