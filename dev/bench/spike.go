package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// usualLoad is the load outside the spike, as a share of the library's capacity.
const usualLoad = 0.7

// A phase is a period in which calls arrive at a constant rate.
type phase struct {
	name   string  // empty if the phase is not reported
	length int     // in timeouts
	load   float64 // as a share of the capacity
}

var spikePhases = []phase{
	{length: 2, load: usualLoad, name: "before"},
	{length: 1, load: usualLoad}, // keeps the spike from delaying the calls before it
	{length: 3, load: 3 * usualLoad, name: "during"},
	{length: 3, load: usualLoad},
	{length: 3, load: usualLoad, name: "after"},
	{length: 1, load: usualLoad}, // keeps up the load until the last reported call has ended
}

// spikes returns a case that shows whether libs recover from a spike of load on a slow server.
// It runs once, and has no control. The clients of libs must allow concurrent calls.
func spikes(libs ...library) measureFunc {
	return func(e env, _ plan) (r result, err error) {
		if !canThrottle {
			return result{rows: [][7]string{{"warlock", "needs Unix"}}}, nil
		}
		for _, lib := range libs {
			goroutines := runtime.NumGoroutine()
			err := e.scoped(func(e env) error {
				s := redistest.Start(e.tb)
				throttle(e.tb, s)
				e.servers, e.addrs = []*redistest.Server{s}, []string{s.Addr}
				rows, err := spikeRows(e, lib)
				r.rows = append(r.rows, rows...)
				return err
			})
			if err != nil {
				return result{}, fmt.Errorf("%s: %w", lib.name, err)
			}
			awaitGoroutines(goroutines, 100*e.window)
			runtime.GC()
		}
		return r, nil
	}
}

// awaitGoroutines waits until at most n goroutines are left, or for timeout. A library may still
// clean up after its clients have closed, which would slow the next one.
func awaitGoroutines(n int, timeout time.Duration) {
	for start := time.Now(); runtime.NumGoroutine() > n && time.Since(start) < timeout; {
		time.Sleep(ms)
	}
}

// spikeRows returns a row for the capacity of lib, and one for each reported phase.
func spikeRows(e env, lib library) ([][7]string, error) {
	s := spike{timeout: 10 * e.window}
	for range 4 {
		s.clients = append(s.clients, lib.connect(e))
	}
	capacity, err := s.capacity(e)
	if err != nil {
		return nil, err
	}
	rows := [][7]string{{lib.name + ": capacity", number(capacity) + "/s"}}
	for i, share := range s.run(e.ctx, capacity) {
		if name := spikePhases[i].name; name != "" {
			percent := fmt.Sprintf("%.1f %%", 100*share)
			rows = append(rows, [7]string{lib.name + ": " + name, percent})
		}
	}
	return rows, e.ctx.Err()
}

// A spike makes the calls of one library, each on a new key.
type spike struct {
	clients []client
	timeout time.Duration // of each lock and each unlock
}

func (s spike) newLocker(i int) locker { return s.clients[i%len(s.clients)](freshKey()) }

// capacity returns the better of two rates: few goroutines cannot keep a fast library busy, and
// many overload a slow one. Their number follows the timeout, which keeps short runs short.
func (s spike) capacity(e env) (float64, error) {
	few, fewErr := s.rate(e, int(128*s.timeout.Seconds()))
	many, manyErr := s.rate(e, int(400*s.timeout.Seconds()))
	return max(few, many), cmp.Or(fewErr, manyErr)
}

// rate returns the locks per second of goroutines that lock and unlock without a pause.
func (s spike) rate(e env, goroutines int) (float64, error) {
	begin := time.Now().Add(s.timeout) // lets the clients connect and load their scripts
	period := 3 * s.timeout / 2
	var cycles atomic.Int64
	err := parallel(e, goroutines, func(ctx context.Context, i int) error {
		for time.Since(begin) < period {
			if err := s.newLocker(i).cycle(ctx); err != nil {
				return err
			}
			if at := time.Since(begin); at >= 0 && at < period {
				cycles.Add(1)
			}
		}
		return nil
	})
	return float64(cycles.Load()) / period.Seconds(), err
}

// run returns the share of calls served in each of spikePhases. Calls arrive at even intervals,
// however many are still waiting.
func (s spike) run(ctx context.Context, capacity float64) (shares []float64) {
	calls := make([]int, len(spikePhases))
	served := make([]atomic.Int64, len(spikePhases))
	var group sync.WaitGroup
	arrival := time.Now()
	for i, p := range spikePhases {
		period := time.Duration(p.length) * s.timeout
		calls[i] = max(1, int(math.Round(p.load*capacity*period.Seconds())))
		for n := 0; n < calls[i] && ctx.Err() == nil; n++ {
			time.Sleep(time.Until(arrival))
			deadline := arrival.Add(s.timeout)
			group.Go(func() {
				if s.call(ctx, s.newLocker(n), deadline) {
					served[i].Add(1)
				}
			})
			arrival = arrival.Add(period / time.Duration(calls[i]))
		}
	}
	group.Wait()
	for i, n := range calls {
		shares = append(shares, float64(served[i].Load())/float64(n))
	}
	return shares
}

// call locks and unlocks l, and reports whether it had the lock by the deadline.
func (s spike) call(ctx context.Context, l locker, deadline time.Time) bool {
	locking, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if l.lock(locking) != nil {
		return false
	}
	inTime := time.Now().Before(deadline) // by default, go-redis reads a reply past the deadline
	unlocking, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_ = l.unlock(unlocking) // nobody needs the key again
	return inTime
}
