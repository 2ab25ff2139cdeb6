package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// A step is a change of load that the parent asks of a worker.
type step string

const (
	stepBurst  step = "burst"
	stepPause  step = "pause"  // finish the current ops of the load, and start no more
	stepJob    step = "job"    // only while the load is paused
	stepTry    step = "try"    // likewise
	stepResume step = "resume" // undo stepPause
	stepStop   step = "stop"   // end the load; the reply is the worker's last message
)

// runStep runs a step, and reports when it is complete.
func (w *worker) runStep(which step, s *lockSet) {
	switch which {
	case stepBurst:
		w.burst(s)
	case stepPause:
		w.quiet.Lock()
	case stepJob:
		w.runJob(s)
	case stepTry:
		w.runOp(0, w.Slot%len(w.Keys), choices{try: true}, s)
	case stepResume:
		w.quiet.Unlock()
	}
	w.send(message{Done: true})
}

// burst starts 200 requests a second, for as long as a stall lasts. Each locks an ID of its own,
// and sends a command to each of go-redis's pools, as a program that shares its client would.
// Those commands may fail: go-redis gives up after four closed connections.
func (w *worker) burst(s *lockSet) {
	const interval = 5 * time.Millisecond
	ctx := context.Background()
	var calls sync.WaitGroup
	for i := range int(stallTime / interval) {
		id := fmt.Sprintf("burst:%d:%d", w.Process, i)
		calls.Go(func() {
			if err := s.keyed.Do(ctx, id, func(context.Context) error { return nil }); err != nil {
				w.send(message{Problem: fmt.Sprintf("Do in a burst: %v", err)})
			}
		})
		calls.Go(func() { s.clients[0].Exists(ctx, id) })
		calls.Go(func() {
			pipe := s.clients[0].Pipeline()
			pipe.Exists(ctx, id)
			_, _ = pipe.Exec(ctx)
		})
		time.Sleep(interval)
	}
	calls.Wait()
}

// runJob holds a key for longer than the TTL. Workers for which no key is left later wait for one.
// No worker has a second hold, whose renewals would use up closed connections.
func (w *worker) runJob(s *lockSet) {
	key := (w.Slot + 1) % len(w.Keys) // so that the usual load holds the last key by a Keyed
	if w.Slot < len(w.Keys) {
		w.runOp(0, key, choices{hold: 3 * w.TTL / 2}, s) // a TTL beyond the first renewal
		return
	}
	time.Sleep(w.TTL / 2)
	w.runOp(0, key, choices{}, s)
}
