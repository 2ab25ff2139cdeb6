package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A link is a connection from a process to a server. The scheduler delivers each
// write as a frame. A random source that depends only on the seed and the link's
// number decides each frame's fate.
type link struct {
	*world
	process        *process
	server         *server
	site           int
	name           string
	client, remote *bubble.Conn // the two ends

	mu            sync.Mutex // guards the fields below
	rng           *rand.Rand
	last          [2]time.Time // arrival time of the last frame, by direction
	blackholed    bool         // frames are silently dropped
	cut           bool         // both ends know that the link is broken
	refusing      bool         // requests are discarded, and answered by a reset
	noReply       bool         // the next reply is lost, and the link breaks
	handshakeDone [2]bool      // the handshake frame has passed, by direction
	subscribed    bool         // the process receives notifications on this link
}

// A direction is one of a link's two directions.
type direction int

const (
	up   direction = iota // to the server
	down                  // to the process
)

func (d direction) String() string { return [...]string{"->", "<-"}[d] }

// dial connects a process to a site's server. The plan's DialTrips include go-redis's
// handshake, whose frames take no time: see [redistest.Resubscribing].
func (p *process) dial(ctx context.Context, site int) (net.Conn, error) {
	number := p.nextLink(site)
	rng := p.newRand(uint64(p.number), uint64(number), 1)
	late := time.Duration(p.number)*time.Microsecond + time.Duration(number)
	if d := p.plan.dialTime(); d > 0 && !redistest.Resubscribing() {
		select {
		case <-time.After(p.lossDelay(synRetransmission) + d + late):
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Err: ctx.Err()}
		}
	}
	s := p.serverOf(site)
	w := p.linkFaultAt(p.slot, site)
	if p.dead.Load() || s.down.Load() || w != nil && w.partitioned {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	l := &link{
		world: p.world, process: p, server: s, site: site, rng: rng,
		name: fmt.Sprintf("%d.%d", p.number, number),
	}
	if p.plan.Disturbance != nil && !redistest.Resubscribing() {
		l.handshakeDone = [2]bool{true, true} // so that HELLO is delayed like any request
	}
	l.client, l.remote = bubble.NewConn(end{l, up}), bubble.NewConn(end{l, down})
	p.addLink(l)
	s.redis.Serve(l.remote)
	l.logf(p, "", "dials %s: link %s", s.name, l.name)
	return &lateConn{Conn: l.client, late: late}, nil
}

// nextLink returns the number of a new link. After Drop, a quorum dials all its servers at
// one instant, in any order, so plans with pools count the links of each site separately.
func (p *process) nextLink(site int) int64 {
	if p.plan.Pool == 0 {
		return p.dials[0].Add(1)
	}
	return p.dials[site].Add(1)*int64(p.plan.Sites) + int64(site)
}

// A lateConn delays its deadlines by a tiny amount unique to the connection.
// Simultaneous timers fire in any order, so two requests sent together, or a
// request and its context, would otherwise time out nondeterministically.
type lateConn struct {
	*bubble.Conn
	late    time.Duration
	expired atomic.Bool // the write deadline had passed when it was set
	unsent  []byte      // the beginning of a command
}

func (c *lateConn) SetReadDeadline(t time.Time) error {
	if !t.IsZero() {
		t = t.Add(c.late)
	}
	return c.Conn.SetReadDeadline(t)
}

// SetWriteDeadline only notes whether t has passed, because writes never block.
func (c *lateConn) SetWriteDeadline(t time.Time) error {
	c.expired.Store(!t.IsZero() && time.Since(t) >= c.late)
	return nil
}

func (c *lateConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetWriteDeadline(t), c.SetReadDeadline(t))
}

// Write sends only whole commands. The client splits a command that does not fit in its
// buffer, and a script that spans frames would be neither replicated nor checked.
func (c *lateConn) Write(p []byte) (int, error) {
	if c.expired.Load() {
		return 0, os.ErrDeadlineExceeded
	}
	var frame []byte
	frame, c.unsent = cutWholeCommands(append(c.unsent, p...))
	if len(frame) > 0 {
		// As with TCP, a write succeeds after the server has closed its end.
		if _, err := c.Conn.Write(frame); err != nil && !errors.Is(err, io.ErrClosedPipe) {
			return 0, err
		}
	}
	return len(p), nil
}

// An end carries the frames written to one end of a link.
type end struct {
	*link
	direction direction
}

// Closed closes the other end once all earlier frames have arrived.
func (e end) Closed() {
	e.mu.Lock()
	at := later(e.last[e.direction], time.Now().Add(e.latencyLocked(nil)))
	e.last[e.direction] = at
	if e.direction == up {
		e.setSubscribedLocked(false)
	}
	blackholed := e.blackholed
	e.mu.Unlock()
	if blackholed && e.direction == down {
		return
	}
	e.scheduler.at(at, func() { e.endOther() })
}

// endOther closes the other end. A frozen server finds out when it thaws.
func (e end) endOther() {
	if e.direction == down {
		e.client.End(io.EOF)
	} else if !e.server.deferIfFrozen(e.endOther) {
		e.server.inTurn(nil, func() { e.remote.End(io.EOF) })
	}
}

func (e end) otherEnd() *bubble.Conn {
	if e.direction == up {
		return e.remote
	}
	return e.client
}

// later returns b, or the instant after a if b is not after a.
func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a.Add(1)
}

// Carry decides a frame's fate and schedules its arrival.
func (e end) Carry(p []byte) {
	if e.direction == down {
		p = asRedis7(p)
	}
	if e.direction == up {
		e.process.watchSent(scriptsOf(p))
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case e.cut:
		return
	case !e.handshakeDone[e.direction]:
		e.handshakeLocked(p)
		return
	case e.adversary != nil && e.adversary.interceptLocked(e, p):
		return
	case e.blackholed:
		e.recordMissedHandOffs(p)
		return
	}
	if e.direction == up && e.process.deferIfPaused(func() { e.Carry(p) }) {
		return // a client timer woke a goroutine during the pause
	}
	e.carryLocked(p)
}

// carryLocked draws a frame's fate under the link's current fault, and acts on it.
func (e end) carryLocked(p []byte) {
	w := e.linkFaultAt(e.process.slot, e.site)
	f := e.fateLocked(w, p)
	if f != fine {
		e.countFrameFault(f)
		e.logf(e.process, "", "link %s %v: %s", e.name, e.direction, f)
	}
	switch f {
	case lost: // and so is what follows, until the link breaks
		e.blackholed = true
		e.recordMissedHandOffs(p)
	case dropped:
		e.recordMissedHandOffs(p)
	case cutBefore:
		e.cutBeforeLocked()
	case arrivesLate:
		e.sendLocked(w, time.Now().Add(time.Duration(e.rng.Int64N(int64(maxLateness)))), p)
		e.breakClientLocked(maxLateness + time.Second)
	default:
		e.noReply = e.noReply || f == replyLost
		at := later(e.last[e.direction], time.Now().Add(e.latencyLocked(w)))
		e.last[e.direction] = at
		e.sendLocked(w, at, p)
	}
}

// handshakeLocked delivers a handshake frame immediately.
func (e end) handshakeLocked(p []byte) {
	e.handshakeDone[e.direction] = true
	e.otherEnd().Deliver(p)
}

// sendLocked schedules a frame to arrive at the given time.
func (e end) sendLocked(w *linkFault, at time.Time, p []byte) {
	if w != nil {
		w.lastsUntil(at)
	}
	e.scheduler.at(at, func() { e.arrive(e.direction, p) })
}

// asRedis7 rewrites an error raised inside a script as Redis 7 reports it, with the
// error code first. miniredis wraps such errors, but not those that a script returns.
func asRedis7(p []byte) []byte {
	if len(p) == 0 || p[0] != '-' {
		return p
	}
	for _, m := range []mode{readOnly, outOfMemory} {
		if bytes.Index(p, []byte(m)) > 1 {
			return []byte("-" + string(m) + " script: 0123, on @user_script:1.\r\n")
		}
	}
	return p
}

// arrive delivers a frame. A paused receiver gets it when it resumes.
func (l *link) arrive(d direction, p []byte) {
	if d == up {
		if !l.refuses() && !l.server.deferIfFrozen(func() { l.arrive(d, p) }) {
			l.server.inTurn(p, func() { l.server.receive(l, p) })
		}
		return
	}
	if l.process.deferIfPaused(func() { l.arrive(d, p) }) {
		return
	}
	if isPush(p) {
		l.mu.Lock()
		l.setSubscribedLocked(!l.cut)
		l.mu.Unlock()
	}
	l.hash(l.name, p)
	l.logFrame(l, d, p)
	l.client.Deliver(p)
}

// cutLocked breaks the link for both ends.
func (l *link) cutLocked() {
	l.recordDisconnectLocked()
	l.cut = true
	l.client.End(errReset)
	l.remote.End(io.EOF)
}

// breakClientLocked breaks the link for the client. The server finds out after d,
// once it has read the frames in flight.
func (l *link) breakClientLocked(d time.Duration) {
	l.recordDisconnectLocked()
	l.cut = true
	l.client.End(errReset)
	l.scheduler.after(d, func() { l.remote.End(io.EOF) })
}

// setSubscribedLocked records whether the process receives notifications on the link.
func (l *link) setSubscribedLocked(subscribed bool) {
	if l.subscribed == subscribed {
		return
	}
	l.subscribed = subscribed
	l.process.mu.Lock()
	defer l.process.mu.Unlock()
	if subscribed {
		l.process.subscriptions[l.site]++
	} else {
		l.process.subscriptions[l.site]--
	}
}

// recordDisconnectLocked records a disconnect if the link carried the process's
// notifications. In a quorum, it does so only when the process loses its majority
// of subscriptions.
func (l *link) recordDisconnectLocked() {
	if !l.subscribed || l.cut || l.process.dead.Load() {
		return
	}
	l.setSubscribedLocked(false)
	if l.plan.Quorum && l.process.subscribedSites() != l.plan.minority() {
		return
	}
	l.world.mu.Lock()
	defer l.world.mu.Unlock()
	for key := range l.keys {
		if l.siteOf(key) == l.site {
			l.world.disconnects = append(l.world.disconnects, checker.Disconnect{
				Process: l.process.number, Key: key, At: l.now(),
			})
		}
	}
}

// cutBeforeLocked breaks the link before a frame arrives. If the frame is a
// reply, the server still executes the rest of what it has read.
func (e end) cutBeforeLocked() {
	if e.direction == down {
		e.breakClientLocked(1)
	} else {
		e.cutLocked()
	}
}

// disconnect breaks the link for both ends.
func (l *link) disconnect() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cutLocked()
}

var errReset = &net.OpError{Op: "read", Err: syscall.ECONNRESET}

// A fate is what happens to a frame.
type fate int

const (
	fine        fate = iota
	lost             // it is lost, and so are all later frames of the link
	dropped          // a pub/sub message is lost
	cutBefore        // the link breaks, and the frame is lost
	replyLost        // it arrives; its reply is lost, and the link breaks
	arrivesLate      // the link breaks, but the frame still arrives later
	heldBack         // the adversary delays it
	strayed          // the adversary delivers a copy of it
	numFates
)

func (f fate) String() string {
	return [...]string{
		"fine", "lost", "message lost", "cut", "reply lost", "late", "held back", "copy",
	}[f]
}

// maxLateness bounds the delay of a frame whose fate is arrivesLate.
const maxLateness = 3 * time.Second

// fateLocked draws the fate of a frame.
func (e end) fateLocked(w *linkFault, p []byte) fate {
	x := e.rng.Float64()
	if e.direction == down && e.noReply && !isPush(p) {
		e.noReply = false
		return cutBefore
	}
	switch {
	case w == nil:
		return fine
	case w.partitioned:
		return lost
	case isPush(p):
		if x < w.dropsPushes {
			return dropped
		}
		return fine
	case x >= w.lossy:
		return fine
	case e.direction == down:
		return [...]fate{lost, cutBefore}[e.rng.IntN(2)]
	}
	return [...]fate{lost, cutBefore, replyLost, replyLost, arrivesLate, arrivesLate}[e.rng.IntN(6)]
}

// isPush reports whether a frame begins with a pub/sub message.
func isPush(p []byte) bool {
	const message = ">3\r\n$7\r\nmessage"
	return len(p) > len(message) && string(p[:len(message)]) == message
}

// latencyLocked draws a frame's transit time.
func (l *link) latencyLocked(w *linkFault) time.Duration {
	d := 50*time.Microsecond + time.Duration(l.rng.Int64N(int64(200*time.Microsecond)))
	if w != nil && w.slow > 0 && l.rng.IntN(2) == 0 {
		d += time.Duration(l.rng.Int64N(int64(w.slow)))
	}
	return d + l.plan.distance(l.process.slot, l.site) + l.lossDelay(dataRetransmission)
}
