package lock

import (
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// unresponsiveAfter is how long a reply may take, in real time, before Redis
	// counts as not responding.
	unresponsiveAfter = time.Second

	// outageLogInterval is the time between log lines while that lasts.
	outageLogInterval = 10 * time.Second
)

// An outageMonitor logs that Redis is not responding to blocked calls, because a
// client may dial for half a minute before it returns an error. One timer serves
// all requests and is never stopped: a timer per request would make an
// uncontended lock 5% slower on loopback. It is safe for concurrent use.
type outageMonitor[R outageReporter] struct {
	reporter atomic.Pointer[R] // of the latest request
	inFlight atomic.Int32
	returned atomic.Uint32 // number of requests that have returned
	armed    atomic.Bool
}

// An outageReporter logs that no request has returned for the given time.
type outageReporter interface {
	comparable
	reportOutage(time.Duration)
}

func (r reporter) reportOutage(d time.Duration) {
	err := fmt.Errorf("no reply for %v", d)
	if b, invalid := r.cfg.newBackend(r.key); invalid == nil {
		err = withReason(err, b)
	}
	r.warn("warlock: Redis is not responding; still waiting", err)
}

// begin records that a request is sent. The caller must call end when it returns.
func (m *outageMonitor[R]) begin(r R) {
	if last := m.reporter.Load(); last == nil || *last != r {
		m.reporter.Store(new(r))
	}
	m.inFlight.Add(1)
	m.start()
}

func (m *outageMonitor[R]) end() {
	m.returned.Add(1)
	m.inFlight.Add(-1)
}

// start arms the timer unless it is running.
func (m *outageMonitor[R]) start() {
	if !m.armed.Load() && m.armed.CompareAndSwap(false, true) {
		m.arm(unresponsiveAfter, 0)
	}
}

// arm schedules the next check after d. elapsed is the length of the outage so far.
func (m *outageMonitor[R]) arm(d, elapsed time.Duration) {
	before := m.returned.Load()
	time.AfterFunc(d, func() {
		switch {
		case m.inFlight.Load() == 0:
			m.armed.Store(false)
			if m.inFlight.Load() > 0 { // a request began meanwhile, and found the timer armed
				m.start()
			}
		case m.returned.Load() == before:
			(*m.reporter.Load()).reportOutage(elapsed + d)
			m.arm(outageLogInterval, elapsed+d)
		default:
			m.arm(unresponsiveAfter, 0)
		}
	})
}
