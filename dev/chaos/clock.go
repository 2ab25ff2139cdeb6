package main

import (
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// now reads CLOCK_MONOTONIC. All processes on a machine share that clock, and it
// keeps running while they are paused, so their timestamps are comparable.
func now() checker.Instant {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err) // Linux has had this clock since 2.6
	}
	return checker.Instant(ts.Nano())
}

// instantOf converts a time with a monotonic reading to an instant. The result is
// never late, and is early by the time between two clock reads.
func instantOf(t time.Time) checker.Instant {
	at := now()
	return at.Add(time.Until(t))
}

// wallOffset returns how far the wall clock, which servers use, is ahead of the
// monotonic clock.
func wallOffset() time.Duration {
	for {
		before := now()
		wall := time.Now().UnixNano()
		if now().Since(before) < time.Millisecond { // not preempted between the reads
			return time.Duration(wall - int64(before))
		}
	}
}

// The wall clock may jump during a run, for example when NTP sets it in a virtual
// machine, and all servers then expire leases early. A slewed clock changes by
// less than maxSlew per poll.
const (
	pollInterval = 50 * time.Millisecond
	maxSlew      = 10 * time.Millisecond
)

// watchClock records each wall clock jump as a fault until stop is called. stop
// is idempotent.
func watchClock(r *checker.Recorder) (stop func()) {
	ended, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		last, at := wallOffset(), now()
		for {
			select {
			case <-ended:
				return
			case <-time.After(pollInterval):
			}
			is, began := wallOffset(), at
			at = now()
			if by := is - last; by.Abs() > maxSlew {
				r.Fault(&checker.Fault{
					Name: fmt.Sprintf("the machine's clock jumped by %v", by), Start: began,
					End: at,
					Key: checker.AllKeys, Effects: mayLose,
				})
			}
			last = is
		}
	}()
	return sync.OnceFunc(func() { close(ended); <-stopped })
}
