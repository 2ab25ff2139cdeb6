package send

import (
	"slices"
	"sync"
)

// abandonedCalls holds the calls that are still running although their caller has returned.
type abandonedCalls struct {
	mu    sync.Mutex // guards calls, and their callbacks
	calls []*abandonedCall
}

type abandonedCall struct {
	commands  []Command
	callbacks []func()
}

func (a *abandonedCalls) add(commands []Command) *abandonedCall {
	call := &abandonedCall{commands: commands}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.calls = append(a.calls, call)
	return call
}

func (a *abandonedCalls) finish(call *abandonedCall) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.calls = slices.DeleteFunc(a.calls, func(c *abandonedCall) bool { return c == call })
	for _, f := range call.callbacks {
		go f()
	}
}

// AfterAbandoned calls f on a new goroutine whenever one of the calls ends that are now abandoned
// and have id as an argument. Such a call may have taken a lock long after its ID was released.
func (d *direct) AfterAbandoned(id string, f func()) {
	hasID := func(c Command) bool { return slices.Contains(c.Args, any(id)) }
	d.abandoned.mu.Lock()
	defer d.abandoned.mu.Unlock()
	for _, call := range d.abandoned.calls {
		if slices.ContainsFunc(call.commands, hasID) {
			call.callbacks = append(call.callbacks, f)
		}
	}
}
