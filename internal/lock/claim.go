package lock

import (
	"context"
	"errors"
	"time"

	"github.com/jonboulle/clockwork"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/notify"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

const (
	// askEvery is the longest time between two requests of a claim: it finds
	// within 5 s that a key was deleted by hand.
	askEvery = 4 * time.Second

	// askShare is the share of the ttl after which a claim asks again. So its
	// place in the queue stays fresh when two requests fail.
	askShare = 3
)

// polls are the pauses of a waiter that no message wakes. So it notices early
// when a short hold ends, and asks seldom during a long one.
var polls = backoff.New(4*time.Millisecond, 128*time.Millisecond)

// An identity is an ID as Redis and the mailbox know it.
type identity struct {
	id     string
	member member              // in the mailbox, from before the first request that queues; nil: none
	trace  cleanup.RemoteState // of its requests

	// gone is closed when nothing of the ID is left in Redis; nil: nobody waits
	// for that.
	gone chan struct{}
}

// A talk is what a claim and Redis have told each other. What holds:
//
//  1. One request is under way at a time, and all have one ID. So a request
//     that is repeated after a lost answer finds that its ID has the lock.
//  2. A lease counts from before its request was sent. An answer that comes
//     when the lease has run out grants nothing.
//  3. A message of a grant counts only if it names the last request, and once
//     that is answered. So no request of the ID is under way when the lock is
//     released.
//
// The mu of the Lock guards it.
type talk struct {
	identity
	channel      string    // of the mailbox; "": Redis has said whether the client may publish
	retains      bool      // the ID says so: it is told of others that ask
	limit        int       // that the ID names, if it asks for a permit
	sent         time.Time // when the last request was sent
	began        time.Time // the same in real time
	asker        *waiter   // makes the request itself, and notices nothing else; nil: none does
	cancel       func()    // ends the wait for the answer; nil: the asker waits
	reserve      int64     // tokens that the last request asked for beside its own
	round        int64     // of the last request, which queues; 0: requests do not queue
	place        int64     // in the queue in Redis; 0: none
	listening    bool      // the mailbox was open when the last request was sent
	called       bool      // a message came that was no grant, since the last request was sent
	told         int64     // the token that a message granted for the last request; 0: none did
	subscription int64     // of the mailbox, that the last request asked about
	pauses       backoff.Backoff
	timer        clockwork.Timer // of the next request; nil: it was never set

	// replaced are IDs that name an old limit. They keep the place in the queue until the
	// request of the new ID is answered.
	replaced []identity

	space [1]order // for the order that follows the grant, which saves an allocation
}

// ask makes the request r of c, and has the station take in what comes of it.
func (l *Lock) ask(ctx context.Context, c *claim, r protocol.Request) {
	defer l.track()()
	var answer protocol.Grant
	var own error
	send.Call(func() (err error) {
		answer, own, err = l.askPastOrphans(ctx, c, r)
		return err
	}, func(err error) {
		if err == nil || !l.handsOver(ctx, c) {
			l.answered(c, answer, own, err)
		}
	})
}

// insist returns the answer to r. If the lock may be idle in another process,
// that process was asked for it, and insist asks again for a moment.
func (l *Lock) insist(ctx context.Context, c *claim, r protocol.Request) (protocol.Grant, error) {
	pauses := backoff.New(firstPursuit, maxPursuit)
	for began := time.Now(); ; r = l.prepare(c) {
		answer, err := l.request(ctx, c, r)
		switch {
		case ctx.Err() == nil || err == nil:
		case send.IsNotSent(err):
			err = errNotAsked
		default:
			err = errNotYet
		}
		pause := pauses.Next()
		if err != nil || !answer.Recalled || time.Since(began)+pause > l.pursuit() {
			return answer, err
		}
		<-time.After(pause)
	}
}

// request makes one request, or two if the first finds that the client may not
// publish.
func (l *Lock) request(ctx context.Context, c *claim, r protocol.Request) (protocol.Grant, error) {
	if r.Round > 0 {
		l.silent.begin(l.terms)
		defer l.silent.end()
	}
	answer, err := l.server.Acquire(ctx, r)
	if err == nil && r.Channel != "" {
		l.box.PublishChecked(answer.CannotPublish)
	}
	if answer.CannotPublish != nil { // the ID has to say so
		l.reportMailbox()
		l.locked(func() { l.nameLocked(c, false) })
		return l.server.Acquire(ctx, l.prepare(c))
	}
	return answer, err
}

// prepare returns the next request of c.
func (l *Lock) prepare(c *claim) protocol.Request {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.prepareLocked(c)
}

func (l *Lock) prepareLocked(c *claim) protocol.Request {
	if c.id != "" && c.limit != l.limit { // the new ID takes over the place in the queue
		c.replaced = append(c.replaced, identity{id: c.id, member: c.member, trace: c.trace})
		c.identity = identity{gone: c.gone}
	}
	if c.id == "" {
		l.nameLocked(c, l.retainsLocked())
	}
	if c.queues {
		c.round++
	}
	if c.timer != nil { // a message has cut the pause short
		c.timer.Stop()
	}
	if c.member == nil && (c.queues || c.retains) {
		c.member = l.box.Register(c.id, l)
	}
	if c.member != nil && (c.retains || l.box.Active()) {
		c.member.Resume(l.server)
	}
	c.listening = c.member != nil && l.box.Active()
	if l.mayRetain() { // not earlier, or the signal of its opening could pass for a recall
		l.box.KeepActive(l.server, l.keep())
	}
	c.reserve = l.reserveLocked(c)
	c.called, c.told = false, 0
	subscription, counts := l.box.Subscription()
	c.subscription = subscription
	c.sent, c.began = l.Clock.Now(), time.Now()
	if l.asked.IsZero() {
		l.asked = c.began
	}
	return protocol.Request{
		ID: c.id, Mode: c.mode, TTL: l.ttl, Reserve: c.reserve, Limit: l.limit,
		Round: c.round, Position: c.place,
		CheckSubscribed: c.listening && counts, Channel: c.channel, Contended: l.crowded,
	}
}

// nameLocked gives c an ID of its own.
func (l *Lock) nameLocked(c *claim, retains bool) {
	if c.trace != cleanup.Clean { // of the ID that it had
		l.owe(identity{id: c.id, member: c.member, trace: c.trace})
	} else if c.member != nil {
		c.member.Unregister()
	}
	c.identity = identity{gone: c.gone}
	label := l.label
	if c.limit = l.limit; l.limit > 0 {
		label = protocol.PermitLabel(label, l.limit)
	}
	c.id, c.channel = l.box.NewID(label)
	if c.retains = retains; retains {
		c.id = protocol.RetainingID(c.id)
	}
	if c.pauses = polls; l.RetryInterval > 0 {
		c.pauses = backoff.New(l.RetryInterval, l.RetryInterval)
	}
}

// answered takes in what came of the last request of c. own is the error
// to report if an orphan of this process has caused a refusal.
func (l *Lock) answered(c *claim, answer protocol.Grant, own, err error) {
	l.logNotes()
	told := err == nil && !answer.Granted && c.listening && c.member.OnRefusal(answer, c.subscription)
	barred := false
	l.happens(func(do []order) []order {
		defer l.dismissLocked(c)
		now := l.Clock.Now()
		c.trace.Merge(cleanup.StateAfter(answer, err))
		l.withdrawReplacedLocked(c)
		if l.claim != c { // it was abandoned
			return append(do, order{task: withdraw, claim: c})
		}
		if err == nil {
			c.channel = ""
		}
		if err == nil && answer.Granted {
			if do, err = l.acceptLocked(c, answer, do); err == nil {
				return do
			}
		}
		if barred = l.note(now, err); barred {
			return l.barLocked(c, do)
		}
		if err != nil {
			answer.Remaining = -1 // not known
			do = l.unanswered(c, do)
		} else {
			do = l.refusedLocked(c, answer, own, now, do)
		}
		return l.waitOnLocked(c, answer, told && answer.HandsOff, do)
	})
	if err != nil && !barred && !errors.Is(err, errNotYet) && l.waited() { // errNotYet: the caller left, or silence tells
		l.cannotAsk(err)
	}
	l.reportMailbox()
}

// withdrawReplacedLocked releases the IDs that c had before. A failed call, or the release of
// the permit, waits for that, so that a process that exits then leaves nothing in Redis.
func (l *Lock) withdrawReplacedLocked(c *claim) {
	for _, i := range c.replaced {
		if len(l.line) > 0 {
			l.line[0].gone = i.goneLocked()
		}
		l.owe(i)
	}
	c.replaced = nil
}

// refusedLocked handles a refusal. One that an orphan has caused counts as a failed
// request, although c has its place in the queue.
func (l *Lock) refusedLocked(
	c *claim, answer protocol.Grant, own error, now time.Time, do []order,
) []order {
	l.crowded, c.place = true, answer.Position
	if own != nil {
		l.problem, l.refusal = own, refusal{}
		return l.unanswered(c, do)
	}
	l.refuse(refusal{answer.Holder, answer.Remaining, now, answer.Permits, c.limit})
	return l.refused(c, do)
}

// waitOnLocked has c wait for its next request, if a goroutine still waits for it. told says
// that the server of the lock tells c of its grant.
func (l *Lock) waitOnLocked(c *claim, answer protocol.Grant, told bool, do []order) []order {
	if l.polls(c) {
		l.pauseLocked(c, answer, told)
		do = l.heedLocked(c, do)
	}
	l.wakeWaitersLocked()
	return do
}

// barLocked ends c, which no waiting can help.
func (l *Lock) barLocked(c *claim, do []order) []order {
	if c.trace != cleanup.Clean && len(l.line) > 0 { // the goroutine's next call is not to meet that
		l.line[0].gone = c.goneLocked()
	}
	if len(l.line) > 0 && errors.Is(l.problem, ErrNotDurable) { // tries wait for one answer only
		first := l.line[0]
		do = l.failTries(func(w *waiter) bool { return w != first }, do)
	}
	return l.barred(c, do)
}

// acceptLocked has the process hold the lock, which Redis has granted to a request
// of c. It returns an error if the grant does not count.
func (l *Lock) acceptLocked(c *claim, answer protocol.Grant, do []order) ([]order, error) {
	if answer.NotDurable != nil {
		return do, answer.NotDurable
	}
	alone := c.round <= 1 && c.place == 0 && c.trace != cleanup.Unknown
	return l.grantLocked(c, answer.Token, alone, do)
}

// pauseLocked sets the time of the next request of c, which was refused or not
// answered. told says that the server of the lock tells c of its grant.
func (l *Lock) pauseLocked(c *claim, answer protocol.Grant, told bool) {
	c.member.Resume(l.server) // the mailbox calls when it opens
	pause := min(l.ttl/askShare, askEvery)
	if l.Clock.Since(c.sent) >= pause { // the answer took so long that the next request is due
		pause = 0
	}
	polls := !told || !l.box.Active() || l.RetryInterval > 0
	if l.permit != nil {
		polls = l.permit.poller.polls(polls)
	}
	if polls {
		pause = min(pause, c.pauses.NextJittered())
	}
	if answer.Remaining >= 0 { // the holder's lease may end then. The server counts in whole ms
		pause = min(pause, answer.Remaining+time.Millisecond)
	}
	if c.timer == nil {
		c.timer = l.Clock.AfterFunc(pause, func() {
			l.happens(func(do []order) []order { return l.again(c, do) })
		})
	} else {
		c.timer.Reset(pause)
	}
}

// OnSignal handles a signal from the mailbox for one of the IDs of l. It does not block.
func (l *Lock) OnSignal(id string, s notify.Signal) {
	l.happens(func(do []order) []order {
		if g := l.grant; g != nil && g.id == id {
			return l.recallLocked(g, s, do)
		}
		c := l.claim
		if c == nil || c.id != id {
			return do
		}
		if s.Round != 0 && s.Round == c.round && l.Replicas == 0 { // replicas: an answer says how many have it
			c.told = s.Token
		} else {
			c.called = true
		}
		if c.asking {
			return do
		}
		return l.heedLocked(c, do)
	})
}

// heedLocked does what messages to c say, of which no request is under way.
func (l *Lock) heedLocked(c *claim, do []order) []order {
	if c.told != 0 {
		granted, err := l.grantLocked(c, c.told, false, do)
		if err == nil {
			return granted
		}
		c.called = true // the lease has run out
	}
	if c.called {
		return l.again(c, do)
	}
	return do
}

// abandonLate abandons a request that has not been answered for the ttl: no
// grant that follows from it is worth anything. A goroutine that waits for that
// answer alone comes back to the line when it has it.
func (l *Lock) abandonLate(do []order) []order {
	c := l.claim
	if c == nil || !c.asking || time.Since(c.began) < l.answerTime() {
		return do
	}
	if c.asker != nil {
		do = l.leave(c.asker, do)
	}
	return l.abandon(c, do)
}

// withdraw takes c out of the queue in Redis, and releases its ID if that may
// have the lock.
func (l *Lock) withdraw(c *claim) {
	if c.timer != nil {
		c.timer.Stop()
	}
	if c.trace != cleanup.Clean {
		l.owe(c.identity)
	} else {
		l.end(c.identity)
	}
}

// forget ends the wait for the answer to the process's request, unless a
// goroutine waits for the lock. So a Redis that does not answer keeps no
// goroutine for each lock that was once asked for.
func (l *Lock) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.claim; c != nil && c.asking && len(l.line) == 0 && c.cancel != nil {
		c.cancel()
	}
}

// goneLocked returns a channel that is closed when nothing of this process's
// wait is left in Redis, or nil if that is not to be waited for. do is what
// follows from the end of the wait.
func (l *Lock) goneLocked(do []order) <-chan struct{} {
	c := l.claim
	for _, o := range do {
		if o.task == withdraw {
			c = o.claim
		}
	}
	if c == nil || len(l.line) > 0 || l.problem != nil {
		return nil
	}
	return c.goneLocked()
}

func (i *identity) goneLocked() <-chan struct{} {
	if i.gone == nil {
		i.gone = make(chan struct{})
	}
	return i.gone
}
