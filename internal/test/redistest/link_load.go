package redistest

import (
	"strconv"
	"strings"
	"time"
)

// This file gives a Link a server of finite speed, and packet loss.

// SetScriptTime makes the server take d for a script, or 65% of that for each lock of a merged one.
func (l *Link) SetScriptTime(d time.Duration) { l.update(func(s *linkState) { s.scriptTime = d }) }

// SetNeighbor gives the server another client, whose commands take busy() in each turn of its event
// loop. The test must end that with a nil busy.
func (l *Link) SetNeighbor(busy func() time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.neighbor = busy
	l.beginTurnLocked()
}

func (s linkState) takesTime() bool { return s.scriptTime > 0 || s.neighbor != nil }

// An eventLoop is that of Redis. In each turn, it reads up to readSize bytes from each connection
// that has some, runs all those commands, and only then writes the replies. Link.mu guards it.
type eventLoop struct {
	running bool
	ready   []*pipe       // for the next turn
	cost    time.Duration // of their commands
}

const readSize = 16 << 10

// reads divides commands among the turns in which the server reads them.
func (l *Link) reads(commands []command) (reads [][]command) {
	if !l.current().takesTime() {
		return [][]command{commands}
	}
	size := readSize
	for _, c := range commands {
		if size >= readSize {
			reads = append(reads, nil)
			size = 0
		}
		reads[len(reads)-1] = append(reads[len(reads)-1], c)
		size += len(c.raw)
	}
	return reads
}

// enterLoop has the next turn spend cost on the first packet of p.
func (l *Link) enterLoop(p *pipe, cost time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.loop.ready = append(l.loop.ready, p)
	l.loop.cost += cost
	l.beginTurnLocked()
}

// beginTurnLocked begins a turn, if none is running and there is work.
func (l *Link) beginTurnLocked() {
	turn := l.loop
	if turn.running || len(turn.ready) == 0 && l.state.neighbor == nil {
		return
	}
	if l.state.neighbor != nil {
		turn.cost += l.state.neighbor()
	}
	l.loop = eventLoop{running: true}
	time.AfterFunc(max(turn.cost, 1), func() {
		for _, p := range turn.ready {
			p.endTurn()
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		l.loop.running = false
		l.beginTurnLocked()
	})
}

// Requests returns how many requests for locks the clients have sent, merged ones included.
func (l *Link) Requests() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.work
}

// count adds commands to Requests, and returns how long the server takes for them.
func (l *Link) count(commands []command) (d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range commands {
		if !strings.HasPrefix(c.name, "eval") {
			continue
		}
		keys, _ := strconv.Atoi(string(c.args[1]))
		switch locks := countLocks(c.args[2 : 2+keys]); {
		case keys < lockKeys:
			d += l.state.scriptTime
		case locks <= 1:
			d += l.state.scriptTime
			l.work++
		default:
			d += l.state.scriptTime * time.Duration(locks) * 65 / 100
			l.work += locks
		}
	}
	return d
}

// LosePackets drops all packets for d. As with TCP, data is sent again at intervals that double, so
// it may arrive long after that, and after its connection was closed.
func (l *Link) LosePackets(d time.Duration) {
	l.update(func(s *linkState) { s.lossEnd = time.Now().Add(d) })
}

// When Linux first repeats data, and the start of a connection.
const (
	firstDataRetry = 215 * time.Millisecond
	firstSYNRetry  = time.Second
)

// retransmitDelay returns how long packet loss delays what is sent now.
func (s linkState) retransmitDelay(firstRetry time.Duration) (d time.Duration) {
	for d < time.Until(s.lossEnd) {
		d = max(2*d, firstRetry)
	}
	return d
}
