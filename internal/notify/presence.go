package notify

import (
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/driver"
)

// A script notices that a waiter's process has exited because its channel has no subscriber left.
// A cluster forwards messages to all nodes, but each counts only its own subscribers. So if a lock's
// master reports none, the session subscribes there too. Such a subscription only shows presence:
// its messages are copies, and are dropped.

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
		go func() {
			sub.stayPresent(s, master)
			backoff.Sleep(s.ctx, idleTimeout) // after that, the next refusal starts it again
			sub.mu.Lock()
			defer sub.mu.Unlock()
			delete(s.present, master)
		}()
	}
}

// stayPresent stays subscribed on master until that fails or s ends. The waiters there retry at
// the start, so that master records their presence, and at the end, because it may have dropped them.
func (sub *Subscriber) stayPresent(s *session, master driver.Server) {
	conn, err := sub.connect(s.ctx, master.Subscribe)
	if err != nil {
		return
	}
	defer conn.close()
	if sub.awaitAck(conn) != nil {
		return
	}
	signalAll(sub.waitersOn(s, master))
	for err == nil || isTimeout(err) {
		_, err = sub.next(conn, probeAfter)
	}
	signalAll(sub.waitersOn(s, master))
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
