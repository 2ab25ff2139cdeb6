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
	deliver func(data []byte) // called with mu held

	mu     sync.Mutex // guards the fields below
	queue  []packet
	timer  *time.Timer // fires when the first packet is due
	closed bool        // no more packets are accepted
}

// A packet is data in flight. A packet with neither data nor wait closes the
// connection.
type packet struct {
	data []byte
	wait *stub // if set, the packet is the reply to this WAIT
	due  time.Time

	// A request is due twice: when it reaches the server, and when that has run it.
	unbooked bool
	cost     time.Duration
}

func (p *pipe) push(next packet) {
	state := p.link.current()
	next.due = time.Now().Add(state.delay + state.retransmitDelay(firstDataRetry))
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed {
		p.closed = next.data == nil && next.wait == nil
		p.queue = append(p.queue, next)
		p.flushLocked()
	}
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
	for len(p.queue) > 0 {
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
		if next.unbooked && state.scriptTime > 0 {
			p.queue[0] = packet{data: next.data, due: p.link.book(next.cost)}
			continue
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
