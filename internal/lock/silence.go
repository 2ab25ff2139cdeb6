package lock

import (
	"sync/atomic"
	"time"
)

// silentFor is how long, in real time, requests of waiting calls are under way
// without any answer before that is logged.
const silentFor = time.Second

// A silence notices a Redis that does not answer while calls wait for it. It
// is logged after silentFor, and again each logEvery: a client may dial for
// half a minute before it returns an error. One timer, which is left to run
// out, looks after all requests. A timer for each request would make an
// uncontended lock 5 % slower on loopback. Its methods may be called
// concurrently.
type silence struct {
	last    atomic.Value  // the silenceReporter of the last request
	asking  atomic.Int32  // requests under way
	answers atomic.Uint32 // requests that have returned
	armed   atomic.Bool   // the timer runs
}

// A silenceReporter logs that no request has returned for so long.
type silenceReporter interface{ reportSilence(time.Duration) }

// begin notes that a request is sent. The caller must call end when the request
// has returned.
func (s *silence) begin(r silenceReporter) {
	if s.last.Load() != r {
		s.last.Store(r)
	}
	s.asking.Add(1)
	s.start()
}

// end notes that a request has returned.
func (s *silence) end() {
	s.answers.Add(1)
	s.asking.Add(-1)
}

// start arms the timer unless it runs.
func (s *silence) start() {
	if !s.armed.Load() && s.armed.CompareAndSwap(false, true) {
		s.arm(silentFor, 0)
	}
}

// arm lets the timer run once more, for d from now. No request has returned for silent.
func (s *silence) arm(d, silent time.Duration) {
	before := s.answers.Load()
	time.AfterFunc(d, func() {
		switch {
		case s.asking.Load() == 0:
			s.armed.Store(false)
			if s.asking.Load() > 0 { // a request began meanwhile, and found the timer armed
				s.start()
			}
		case s.answers.Load() == before:
			s.last.Load().(silenceReporter).reportSilence(silent + d)
			s.arm(logEvery, silent+d)
		default:
			s.arm(silentFor, 0)
		}
	})
}
