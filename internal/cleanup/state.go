// Package cleanup answers one question: which IDs may still have a lock in Redis,
// or a place in its queue, although no goroutine wants it?
//
// While an ID is in use, a [Trace] says what its requests may have left on a
// server. An ID of a quorum has one for each server. When the ID has ended,
// [Debts] remove what its Trace says.
package cleanup

import (
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A RemoteState says what the requests of one ID may have left on one server.
type RemoteState uint8

// Each Trace includes those before it.
const (
	Clean   RemoteState = iota // nothing: the ID needs no release
	Present                    // the lock, or a place in the queue: one release removes that
	Unknown                    // a request may still run, even after the release: a second one follows
)

// LateRequestWindow is by when a server has carried out a request whose connection
// broke. Later it hardly ever does.
const LateRequestWindow = time.Second

// Merge notes that the ID may have left more.
func (t *RemoteState) Merge(more RemoteState) { *t = max(*t, more) }

// StateAfter returns what a request has left that ended so.
func StateAfter(answer protocol.Grant, err error) RemoteState {
	switch {
	case answer.MayRunLate || send.IsUnanswered(err) && !send.IsNotSent(err):
		return Unknown
	case answer.Granted || answer.Position > 0 || protocol.IsDeniedInScript(err):
		return Present
	}
	return Clean
}

// RepeatIfUnknown releases an ID once more, later, if t says that a request may run
// after its release. ttl is that of its lease.
func (d *ReleaseQueue) RepeatIfUnknown(t RemoteState, ttl time.Duration, release func() *protocol.Release) {
	if t == Unknown {
		d.Add(release(), min(LateRequestWindow, ttl/2), ttl, func(error) {})
	}
}
