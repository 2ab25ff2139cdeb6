// Package debt answers one question: which IDs may still have a lock in Redis,
// or a place in its queue, although no goroutine wants it?
//
// While an ID is in use, a [Trace] says what its requests may have left on a
// server. An ID of a quorum has one for each server. When the ID has ended,
// [Debts] remove what its Trace says.
package debt

import (
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A Trace says what the requests of one ID may have left on one server.
type Trace uint8

// Each Trace includes those before it.
const (
	None   Trace = iota // nothing: the ID needs no release
	Stands              // the lock, or a place in the queue: one release removes that
	Stray               // a request may still run, even after the release: a second one follows
)

// StraysEnd is by when a server has carried out a request whose connection
// broke. Later it hardly ever does.
const StraysEnd = time.Second

// Add notes that the ID may have left more.
func (t *Trace) Add(more Trace) { *t = max(*t, more) }

// Of returns what a request has left that ended so.
func Of(answer protocol.Grant, err error) Trace {
	switch {
	case answer.Stray || send.Lost(err) && !send.Unsent(err):
		return Stray
	case answer.Granted || answer.Place > 0 || protocol.DeniedInScript(err):
		return Stands
	}
	return None
}

// Sweep releases an ID once more, later, if t says that a request may run
// after its release. ttl is that of its lease.
func (d *Debts) Sweep(t Trace, ttl time.Duration, release func() *protocol.Release) {
	if t == Stray {
		d.Owe(release(), min(StraysEnd, ttl/2), ttl, func(error) {})
	}
}
