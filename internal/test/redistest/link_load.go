package redistest

import (
	"bytes"
	"strconv"
	"strings"
	"time"
)

// This file gives a Link a server of finite speed, and packet loss.

// SetScriptTime makes the server take d for a script, or 65% of that for each lock of a merged one.
// It runs the requests of all connections in the order of their arrival.
func (l *Link) SetScriptTime(d time.Duration) { l.update(func(s *linkState) { s.scriptTime = d }) }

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
		switch keys, _ := strconv.Atoi(string(c.args[1])); {
		case keys < lockKeys:
			d += l.state.scriptTime
		case bytes.HasSuffix(c.args[2+3], []byte(":waiters")): // see MergedRequests
			d += l.state.scriptTime
			l.work++
		default:
			d += l.state.scriptTime * time.Duration(keys/3) * 65 / 100
			l.work += keys / 3
		}
	}
	return d
}

// book returns when the server finishes a request that arrives now and takes d.
func (l *Link) book(d time.Duration) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.freeAt = time.Now().Add(max(0, time.Until(l.freeAt)) + d)
	return l.freeAt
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
