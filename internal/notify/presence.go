package notify

import (
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/driver"
)

// A script notices that a waiter's process has exited because its channel has no subscriber left.
// A cluster forwards messages to all nodes, but each counts only its own subscribers. So if a
// lock's master reports none, the session subscribes there too. Such a subscription only shows
// presence: its messages are copies, and are dropped.

// presencePause is the least time between two subscriptions on one master.
const presencePause = time.Second

// showPresence subscribes on the master of the lock that r waits for, unless the session has.
func (r *registration) showPresence() {
	sub := r.subscriber
	sub.mu.Lock()
	defer sub.mu.Unlock()
	s := sub.session
	if s == nil || !r.waiting {
		return
	}
	if master := sub.client.ServerOf(r.prober.Key()); master != nil && !s.present[master] {
		s.present[master] = true
		go sub.servePresence(s, master)
	}
}

// servePresence runs one subscription on master. If that ends, the waiters there retry: at once,
// because master may have dropped them, and again after presencePause, so that a refusal starts the
// next one. If it could not subscribe, that is left to their regular requests.
func (sub *Subscriber) servePresence(s *session, master driver.Server) {
	hasSubscribed := sub.stayPresent(s, master)
	if hasSubscribed {
		signalAll(sub.waitersOn(s, master))
	}
	backoff.Sleep(s.ctx, presencePause)
	sub.endPresence(s, master)
	if hasSubscribed {
		signalAll(sub.waitersOn(s, master))
	}
}

func (sub *Subscriber) endPresence(s *session, master driver.Server) {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	delete(s.present, master)
}

// stayPresent subscribes on master until that fails or s ends. The waiters there retry at the
// start, so that master records their presence.
func (sub *Subscriber) stayPresent(s *session, master driver.Server) (hasSubscribed bool) {
	conn, err := sub.connect(s.ctx, master.Subscribe)
	if err != nil {
		return false
	}
	defer conn.close()
	if sub.awaitAck(conn) != nil {
		return false
	}
	signalAll(sub.waitersOn(s, master))
	for err == nil || isTimeout(err) {
		_, err = sub.next(conn, probeAfter)
	}
	return true
}

// waitersOn returns the waiters for the locks on master, in order, or none if s has ended.
func (sub *Subscriber) waitersOn(s *session, master driver.Server) (waiters []*registration) {
	sub.mu.Lock()
	defer sub.mu.Unlock()
	if sub.session != s {
		return nil
	}
	for _, r := range sub.inOrderLocked() {
		if r.waiting && sub.client.ServerOf(r.prober.Key()) == master {
			waiters = append(waiters, r)
		}
	}
	return waiters
}
