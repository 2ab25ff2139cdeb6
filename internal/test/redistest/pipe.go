package redistest

import (
	"fmt"
	"sync"
	"time"
)

// A pipe is one direction of a linkConn. It delivers packets in order, subject
// to the link's state.
type pipe struct {
	link    *Link
	conn    int               // see Link.SetJitter
	deliver func(data []byte) // called with mu held

	mu     sync.Mutex // guards the fields below
	queue  []packet
	timer  *time.Timer // fires when the first packet is due
	closed bool        // no more packets are accepted
	inLoop bool        // the server's event loop has the first packet

	lastPush time.Time // that has had jitter
}

// A packet is data in flight. A packet with neither data nor wait closes the
// connection.
type packet struct {
	data []byte
	wait *stub // if set, the packet is the reply to this WAIT
	due  time.Time

	// A request that is due still has to pass the event loop, which takes cost for it.
	unread bool
	cost   time.Duration
}

// push sends packets, which travel together.
func (p *pipe) push(packets ...packet) {
	state := p.link.current()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	delay := state.delay + state.retransmitDelay(firstDataRetry)
	if now := time.Now(); state.jitter != nil && !now.Equal(p.lastPush) { // once for a batch
		p.lastPush = now
		delay += state.jitter(p.conn)
	}
	if state.replicaLag != nil && packets[0].wait != nil {
		delay += state.replicaLag()
	}
	for _, next := range packets {
		next.due = time.Now().Add(delay)
		p.closed = next.data == nil && next.wait == nil
		p.queue = append(p.queue, next)
	}
	p.flushLocked()
}

// endTurn delivers the first packet, which the event loop has run.
func (p *pipe) endTurn() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inLoop = false
	if len(p.queue) > 0 {
		p.queue[0].unread = false
	}
	p.flushLocked()
}

// flush delivers the packets that are due.
func (p *pipe) flush() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.flushLocked()
}

func (p *pipe) flushLocked() {
	if p.timer != nil {
		p.timer.Stop()
	}
	for len(p.queue) > 0 && !p.inLoop {
		next, state := p.queue[0], p.link.current()
		if state.frozen {
			return
		}
		if w := next.wait; w != nil {
			next.data = fmt.Appendf(nil, ":%d\r\n", state.replicas)
			if state.replicas < w.replicas {
				if w.timeout == 0 {
					return
				}
				next.due = next.due.Add(w.timeout)
			}
		}
		if left := time.Until(next.due); left > 0 {
			p.timer = time.AfterFunc(left, p.flush)
			return
		}
		if next.unread && state.takesTime() {
			p.inLoop = true
			p.link.enterLoop(p, next.cost)
			return
		}
		p.queue = p.queue[1:]
		p.deliver(next.data)
	}
}

// discard drops the packets in flight, and all later ones.
func (p *pipe) discard() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue, p.closed = nil, true
	p.flushLocked()
}
