package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// A load is a set of goroutines that lock and unlock without a pause.
type load struct {
	clients    int
	goroutines int    // per client
	keys       int    // over which each client spreads its goroutines; 0 means 1
	newKeys    bool   // each acquisition has a key that was never used; needs a key per goroutine
	permits    int    // how many goroutines may hold a key at once; 0 means 1
	work       func() // runs with the lock held; may be nil
}

func (l load) prepare(e env, lib library) trial {
	var clients []client
	for range l.clients {
		clients = append(clients, lib.connect(e))
	}
	return func() (sample, error) {
		sections := make([]section, max(l.keys, 1))
		prefix := freshKey()
		var workers []*worker
		for _, c := range clients {
			for i := range l.goroutines {
				i %= len(sections)
				key := fmt.Sprint(prefix, i)
				workers = append(workers, &worker{key: key, locker: c(key), section: &sections[i]})
			}
		}
		warmUp := e.window / 5 // lets queues and pipelines fill
		if len(workers) > len(sections) {
			warmUp += lib.poll // lets pollers reach a steady state
		}
		begin := time.Now().Add(warmUp)
		err := parallel(e, len(workers), func(ctx context.Context, i int) error {
			return workers[i].run(ctx, l, begin, e.window)
		})
		for i := range sections {
			err = cmp.Or(err, sections[i].check(l.permits))
		}
		return summarize(workers), err
	}
}

// A worker is one goroutine of a load.
type worker struct {
	key     string
	locker  locker
	section *section

	waits       []time.Duration // of the calls that began in the window
	count       int             // of the acquisitions after begin
	first, last time.Duration   // the first and last acquisition after begin, relative to begin
}

// run locks and unlocks until it has acquired the lock once after the end of the window.
//
// A polling waiter can sleep through a whole window. Recording only the waits that end in the
// window would hide the long ones, and recording all that overlap it would count them too often.
// So a wait counts if it begins in the window, and it runs to completion. Because the others stop
// competing, a wait that outlasts the window is a lower bound of the wait under constant load.
func (w *worker) run(ctx context.Context, l load, begin time.Time, window time.Duration) error {
	for n := 0; w.last < window; n++ {
		if l.newKeys {
			w.locker.setKey(w.key + ":" + strconv.Itoa(n))
		}
		called := time.Since(begin)
		if err := w.locker.lock(ctx); err != nil {
			return err
		}
		w.record(called, time.Since(begin), window)
		w.section.visit(l.permits, l.work)
		if err := w.locker.unlock(ctx); err != nil {
			return err
		}
	}
	return nil
}

// record counts a call. Both times are relative to the start of the window.
func (w *worker) record(called, returned, window time.Duration) {
	if called >= 0 && called < window {
		w.waits = append(w.waits, returned-called)
	}
	if returned > 0 {
		w.first, w.last = cmp.Or(w.first, returned), returned
		w.count++
	}
}

// summarize computes the rate from the first acquisition in the window to the first one after
// it. That span holds a whole number of cycles under full load. It excludes the tail in which
// sleeping waiters finish, which would understate the rate of a polling library.
func summarize(workers []*worker) (s sample) {
	from, to, count := workers[0].first, workers[0].last, 0
	for _, w := range workers {
		from, to = min(from, w.first), min(to, w.last)
		count += w.count - 1 // its last acquisition came after the window
		s.waits = append(s.waits, w.waits...)
	}
	if count == 0 {
		count, from = 1, 0 // one wait spanned the window
	}
	s.score = float64(count) / (to - from).Seconds()
	return s
}

// A section is a critical section that detects violations of mutual exclusion.
type section struct {
	inside, overlaps, visits atomic.Int64
	counter                  atomic.Int64 // incremented by a separate load and store
}

func (s *section) visit(permits int, work func()) {
	if s.inside.Add(1) > int64(max(permits, 1)) {
		s.overlaps.Add(1)
	}
	n := s.counter.Load()
	if work != nil {
		work()
	}
	s.counter.Store(n + 1)
	s.visits.Add(1)
	s.inside.Add(-1)
}

func (s *section) check(permits int) error {
	overlaps, lost := s.overlaps.Load(), s.visits.Load()-s.counter.Load()
	if overlaps > 0 || lost > 0 && permits <= 1 {
		return fmt.Errorf("the lock failed: %d overlaps, %d lost updates", overlaps, lost)
	}
	return nil
}

// parallel calls f(ctx, 0) to f(ctx, n-1) concurrently, and returns the first error, which
// cancels the other calls. Each call has its own context, as the requests of a service do.
func parallel(e env, n int, f func(ctx context.Context, i int) error) error {
	var fail context.CancelCauseFunc
	e.ctx, fail = context.WithCancelCause(e.ctx)
	defer fail(nil)
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() {
			ctx, cancel := e.withDeadline()
			defer cancel()
			if err := f(ctx, i); err != nil {
				fail(err)
			}
		})
	}
	group.Wait()
	return context.Cause(e.ctx)
}

// cycle locks and unlocks l.
func (l locker) cycle(ctx context.Context) error {
	if err := l.lock(ctx); err != nil {
		return err
	}
	return l.unlock(ctx)
}
