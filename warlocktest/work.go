package warlocktest

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// work tracks what the locks must finish before the clock moves again: timer
// functions, and requests until their replies are handled. It is safe for
// concurrent use.
type work struct {
	mu    sync.Mutex
	tasks map[*task]struct{}
}

type task struct {
	done  chan struct{}
	ended time.Time // set before done is closed
}

const (
	// stallTimeout is how long, in real time, to wait without any task finishing. A
	// test may block a request on purpose.
	stallTimeout = time.Second

	// frozenStallTimeout replaces it while Redis is frozen, and every request stalls.
	frozenStallTimeout = 20 * time.Millisecond

	// maxRounds bounds the wait for tasks that start other tasks. Goroutines that lock and
	// unlock in a loop never run out of work.
	maxRounds = 8
)

// begin adds a task. The caller calls done once.
func (w *work) begin() (done func()) {
	t := &task{done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tasks == nil {
		w.tasks = make(map[*task]struct{})
	}
	w.tasks[t] = struct{}{}
	return func() {
		w.forget(t)
		t.ended = time.Now()
		close(t.done)
	}
}

func (w *work) forget(tasks ...*task) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range tasks {
		delete(w.tasks, t)
	}
}

func (w *work) pending() []*task {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Collect(maps.Keys(w.tasks))
}

// wait waits for the pending tasks and reports whether there were any. Stalled
// tasks are dropped, so that they delay only one call.
func (w *work) wait(timeout time.Duration) (waited bool) {
	tasks := w.pending()
	progress := time.Now()
	waited = len(tasks) > 0
	for len(tasks) > 0 {
		select {
		case <-tasks[0].done:
		case <-time.After(timeout - time.Since(progress)):
		}
		tasks = slices.DeleteFunc(tasks, func(t *task) bool {
			done := t.isDone()
			if done && t.ended.After(progress) {
				progress = t.ended
			}
			return done
		})
		if time.Since(progress) >= timeout {
			w.forget(w.pending()...) // including those that the stalled tasks have started
			break
		}
	}
	return waited
}

func (t *task) isDone() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}
