package checker

import (
	"cmp"
	"slices"
)

// An Event is an event reported to a process's Observer.
type Event struct {
	Process, Key int
	Op           int // number of the op that caused it, or 0 if unknown or none
	Kind         EventKind
	Read         bool
	Fence        int64
	At           Instant
}

// An EventKind is the library's name for a kind of event. The constants list the
// kinds that checkers use.
type EventKind string

const (
	EventWaiting     EventKind = "waiting"
	EventAcquired    EventKind = "acquired"
	EventNotAcquired EventKind = "not acquired"
	EventReleased    EventKind = "released"
	EventLost        EventKind = "lost"
	EventRetained    EventKind = "retained"
	EventReturned    EventKind = "returned"
)

// checkEvents finds events that contradict each other or what the ops saw. A
// killed process may be missing its final events.
func checkEvents(h *History) []Violation {
	f := &Findings{Checker: "events"}
	type lock struct{ process, key int }
	type call struct{ process, op int }
	type hold struct {
		lock
		token int64
	}
	byLock, byOp := make(map[lock][]*Event), make(map[call][]*Event)
	byHold := make(map[hold][]*Event)
	for _, e := range h.Events {
		l, c := lock{e.Process, e.Key}, call{e.Process, e.Op}
		byLock[l], byOp[c] = append(byLock[l], e), append(byOp[c], e)
		byHold[hold{l, e.Fence}] = append(byHold[hold{l, e.Fence}], e)
	}
	for process, p := range h.Processes {
		for key := range h.Keys {
			l := lockEvents{f, process, key, p.Ended == 0, byLock[lock{process, key}]}
			l.check()
		}
	}
	for _, o := range h.Ops {
		p := h.Processes[o.Process]
		if !p.Observed {
			continue
		}
		f.checkOpEvents(o, byOp[call{o.Process, cmp.Or(o.Call, o.Number)}])
		reported := count(byHold[hold{lock{o.Process, o.Key}, o.Token}], EventLost) > 0
		expires := o.Expires && !o.Taken // a deleted key is a loss even without renewal
		switch {
		case expires && reported && (p.Ended == 0 || o.Lost != 0):
			f.Add(o.Key, "%s expired as intended but was reported as lost", o)
		case !expires && o.Lost != 0 && (!o.Read || o.Single) && p.Ended == 0 && !reported:
			f.Add(o.Key, "%s was lost without an event", o)
		}
	}
	return f.Violations
}

// lockEvents holds the events of one lock in one process.
type lockEvents struct {
	found        *Findings
	process, key int
	ended        bool // the process exited normally, so all its holds ended
	events       []*Event
}

func (l *lockEvents) add(format string, args ...any) {
	args = append([]any{l.process}, args...)
	l.found.Add(l.key, "process %d observed "+format, args...)
}

func (l *lockEvents) check() {
	for _, read := range []bool{false, true} {
		l.checkBalance(read)
		l.checkHolds(read)
	}
	retained, returned := count(l.events, EventRetained), count(l.events, EventReturned)
	if l.ended && retained != returned {
		l.add("%d leases retained, but %d reused or released",
			retained, returned)
	}
}

// checkBalance finds acquisitions without a release, and vice versa.
func (l *lockEvents) checkBalance(read bool) {
	held := 0
	for _, e := range l.events {
		switch {
		case e.Read != read:
		case e.Kind == EventAcquired:
			held++
		case e.Kind == EventReleased:
			if held--; held < 0 {
				l.add("at %v a release without an acquisition, token %d", e.At, e.Fence)
				return
			}
		}
	}
	if l.ended && held != 0 {
		l.add("%d more acquisitions than releases, read %v", held, read)
	}
}

// checkHolds finds holds with a missing or duplicate event. Each writer has its
// own token; readers may share one.
func (l *lockEvents) checkHolds(read bool) {
	holds := make(map[int64][]*Event) // by token
	var tokens []int64
	for _, e := range l.events {
		if e.Read == read && e.Fence != 0 {
			if holds[e.Fence] == nil {
				tokens = append(tokens, e.Fence)
			}
			holds[e.Fence] = append(holds[e.Fence], e)
		}
	}
	for _, token := range tokens {
		events := holds[token]
		acquired, released := count(events, EventAcquired), count(events, EventReleased)
		lost := count(events, EventLost)
		if lost > 1 {
			l.add("%d losses of the hold with token %d", lost, token)
		}
		partly := acquired != 1 || released > 1 || l.ended && released == 0
		if !read && acquired+released+lost > 0 && partly {
			l.add("%d acquisitions of token %d, %d releases and %d losses",
				acquired, token, released, lost)
		}
	}
}

// checkOpEvents finds events of o's call that differ from what o saw. It skips the release of
// a reader or anonymous permit, which may be attributed to another holder, and of a
// multi-lock call, whose unlock may have no context.
func (f *Findings) checkOpEvents(o *Op, events []*Event) {
	if o.Multi {
		isForOtherID := func(e *Event) bool { return e.Kind == EventAcquired && e.Key != o.Key }
		events = slices.DeleteFunc(slices.Clone(events), isForOtherID)
	}
	acquired, refused := count(events, EventAcquired), count(events, EventNotAcquired)
	wrong := o.granted() && (acquired != 1 || refused != 0) ||
		o.Refused != 0 && (acquired != 0 || refused != 1) || count(events, EventWaiting) > 1
	if wrong {
		f.Add(o.Key, "%s caused %d acquisitions, %d refusals and %d waits as events", o, acquired,
			refused, count(events, EventWaiting))
	}
	if o.Read && !o.Single || o.Multi || o.Anonymous || !o.granted() {
		return
	}
	other := func(e *Event) bool { return e.Fence != 0 && e.Fence != o.Token }
	if i := slices.IndexFunc(events, other); i >= 0 {
		f.Add(o.Key, "%s caused an event with token %d", o, events[i].Fence)
	}
	expired := o.Expires && !o.Released // an event caused by expiry has no op
	if released := count(events, EventReleased); o.Unlocked != 0 && !expired && released != 1 {
		f.Add(o.Key, "%s caused %d release events", o, released)
	}
}

// count returns the number of events of the given kind.
func count(events []*Event, kind EventKind) (n int) {
	for _, e := range events {
		if e.Kind == kind {
			n++
		}
	}
	return n
}
