package checker

import "sync"

// A Recorder fills in a History. It is safe for concurrent use.
type Recorder struct {
	mu  sync.Mutex // guards the fields below
	h   *History
	ops map[[2]int]*Op // by process and op number
}

// NewRecorder returns a Recorder for h. The caller sets h's configuration fields.
func NewRecorder(h *History) *Recorder {
	return &Recorder{h: h, ops: make(map[[2]int]*Op)}
}

// Op records an op's progress. A later record of the same op replaces the earlier
// one, but lease checks accumulate.
func (r *Recorder) Op(o *Op) {
	r.mu.Lock()
	defer r.mu.Unlock()
	id := [2]int{o.Process, o.Number}
	known := r.ops[id]
	if known == nil {
		known = o
		r.ops[id] = o
		r.h.Ops = append(r.h.Ops, o)
	} else {
		o.Checks = known.Checks
		*known = *o
	}
	n := len(known.Checks)
	if known.Checked.At != 0 && (n == 0 || known.Checks[n-1].At != known.Checked.At) {
		known.Checks = append(known.Checks, known.Checked)
	}
}

// Request records a request and its outcome.
func (r *Recorder) Request(q *Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Requests = append(r.h.Requests, q)
}

// Fault records a fault that has ended.
func (r *Recorder) Fault(f *Fault) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Faults = append(r.h.Faults, f)
}

// Shortfall records that a server lacks a lease.
func (r *Recorder) Shortfall(s Shortfall) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Shortfalls = append(r.h.Shortfalls, s)
}

// Start records that a process starts in a slot, and returns its number.
func (r *Recorder) Start(slot int, at Instant) (number int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Processes = append(r.h.Processes, Process{Slot: slot, Started: at})
	return len(r.h.Processes) - 1
}

// Options records the options of a process.
func (r *Recorder) Options(number int, o Options) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Processes[number].Options = o
}

// Event records an event reported to a process's Observer.
func (r *Recorder) Event(e *Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Events = append(r.h.Events, e)
}

// End records the end of a process. The first record counts.
func (r *Recorder) End(number int, at Instant) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := &r.h.Processes[number]; p.Ended == 0 {
		p.Ended = at
	}
}

// Grants returns how many ops have been granted their lock so far.
func (r *Recorder) Grants() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.h.Ops {
		if o.granted() {
			n++
		}
	}
	return n
}

// History returns the history. The Recorder must not be used afterward.
func (r *Recorder) History() *History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.h
}
