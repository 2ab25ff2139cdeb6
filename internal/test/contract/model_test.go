package contract_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestModel runs random operations on three clients and on an in-memory model
// of a reader/writer lock. After each step, the holders and queue lengths must
// match, and waiters must be admitted in the model's order.

const (
	toRead  = "read"
	toWrite = "write"
)

// A call is one client's Lock or RLock call.
type call struct {
	client int
	mode   string
	done   <-chan error
	cancel context.CancelFunc
}

func (c *call) String() string { return fmt.Sprintf("client %d to %s", c.client, c.mode) }

// A model is the expected state of the lock.
type model struct {
	holders []*call // any number of readers, or one writer
	queue   []*call
}

func (m *model) admits(mode string) bool {
	return len(m.holders) == 0 || mode == toRead && m.holders[0].mode == toRead
}

// enter admits or queues c, and reports whether it was admitted.
func (m *model) enter(c *call) bool {
	if len(m.queue) > 0 || !m.admits(c.mode) {
		m.queue = append(m.queue, c)
		return false
	}
	m.holders = append(m.holders, c)
	return true
}

// leave removes c and returns the waiters that are admitted as a result.
func (m *model) leave(c *call) (admitted []*call) {
	is := func(other *call) bool { return other == c }
	m.holders = slices.DeleteFunc(m.holders, is)
	m.queue = slices.DeleteFunc(m.queue, is)
	for len(m.queue) > 0 && m.admits(m.queue[0].mode) {
		admitted = append(admitted, m.queue[0])
		m.holders = append(m.holders, m.queue[0])
		m.queue = m.queue[1:]
	}
	return admitted
}

// A modelRun compares three clients with a model.
type modelRun struct {
	t       *testing.T
	s       *redistest.Server
	clients [3]*warlock.RWMutex
	model   model
}

func TestModel(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				r := &modelRun{t: t, s: s}
				for i := range r.clients {
					r.clients[i] = locktest.NewRW(s, locktest.LongTTL)
				}
				random := rand.New(rand.NewPCG(seed, 1))
				for range 60 {
					r.step(random)
				}
				for len(r.model.holders) > 0 {
					r.unlock(r.model.holders[0])
				}
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func (r *modelRun) step(random *rand.Rand) {
	r.t.Helper()
	client := random.IntN(len(r.clients))
	mode := []string{toRead, toRead, toWrite}[random.IntN(3)]
	switch n := random.IntN(10); {
	case n < 4 && r.predictable(client, mode):
		r.lock(client, mode)
	case n < 6:
		r.try(client, mode)
	case n < 7 && len(r.model.queue) > 0:
		r.giveUp(r.model.queue[random.IntN(len(r.model.queue))])
	case len(r.model.holders) > 0:
		r.unlock(r.model.holders[random.IntN(len(r.model.holders))])
	}
	r.s.WaitIdle()
	r.check()
}

// predictable reports whether the model can predict a call's outcome. It cannot if the
// call would queue locally, or might share a lease while others wait.
func (r *modelRun) predictable(client int, mode string) bool {
	is := func(c *call) bool { return c.client == client }
	if slices.ContainsFunc(r.model.queue, is) {
		return false
	}
	return !slices.ContainsFunc(r.model.holders, is) ||
		mode == toRead && r.model.admits(toRead) && len(r.model.queue) == 0
}

// lock starts a call and waits until it holds the lock or is queued.
func (r *modelRun) lock(client int, mode string) {
	r.t.Helper()
	ctx, cancel := context.WithCancel(r.t.Context())
	rw := r.clients[client]
	c := &call{client: client, mode: mode, cancel: cancel}
	if mode == toRead {
		c.done = locktest.Go(func() error { return rw.RLockContext(ctx) })
	} else {
		c.done = locktest.Go(func() error { return rw.LockContext(ctx) })
	}
	if r.model.enter(c) {
		r.awaitGranted(c)
		return
	}
	redistest.Eventually(r.t, func() bool { return r.queued() == int64(len(r.model.queue)) },
		"%v waits", c)
}

func (r *modelRun) queued() int64 { return r.s.Do("ZCARD", locktest.Queue).(int64) }

func (r *modelRun) awaitGranted(c *call) {
	r.t.Helper()
	if err := locktest.Wait(r.t, c.done, c.String()); err != nil {
		r.t.Fatalf("%v: %v", c, err)
	}
}

// try checks the result of TryLock or TryRLock against the model.
func (r *modelRun) try(client int, mode string) {
	r.t.Helper()
	rw := r.clients[client]
	want := len(r.model.queue) == 0 && r.model.admits(mode)
	try, unlock := rw.TryLock, rw.Unlock
	if mode == toRead {
		try, unlock = rw.TryRLock, rw.RUnlock
	}
	got := try()
	if got != want && !(got && r.mayOvertake(client, mode)) {
		r.t.Fatalf("client %d tries to %s: %v, want %v", client, mode, got, want)
	}
	if got {
		unlock()
	}
}

// mayOvertake reports whether a reader may be admitted although a writer waits,
// because its client already reads and may not have been notified yet.
func (r *modelRun) mayOvertake(client int, mode string) bool {
	return mode == toRead && slices.ContainsFunc(r.model.holders, func(c *call) bool {
		return c.client == client && c.mode == toRead
	})
}

func (r *modelRun) giveUp(c *call) {
	r.t.Helper()
	admitted := r.model.leave(c)
	c.cancel()
	if err := locktest.Wait(r.t, c.done, c.String()+" gives up"); err == nil {
		r.t.Fatalf("%v was admitted before its turn", c)
	}
	r.awaitAdmitted(admitted)
}

func (r *modelRun) unlock(c *call) {
	r.t.Helper()
	admitted := r.model.leave(c)
	err := error(nil)
	if c.mode == toRead {
		err = r.clients[c.client].RUnlockContext(locktest.Context(r.t))
	} else {
		err = r.clients[c.client].UnlockContext(locktest.Context(r.t))
	}
	if err != nil {
		r.t.Fatalf("%v unlocks: %v", c, err)
	}
	r.awaitAdmitted(admitted)
}

func (r *modelRun) awaitAdmitted(admitted []*call) {
	r.t.Helper()
	for _, c := range admitted {
		r.awaitGranted(c)
	}
	redistest.Eventually(r.t, func() bool { return r.queued() == int64(len(r.model.queue)) },
		"%v wait", r.model.queue)
}

// check compares the holders with the model.
func (r *modelRun) check() {
	r.t.Helper()
	for i, rw := range r.clients {
		holds := func(mode string) bool {
			return slices.ContainsFunc(r.model.holders, func(c *call) bool {
				return c.client == i && c.mode == mode
			})
		}
		if (rw.Lease() != nil) != holds(toWrite) || (rw.RLease() != nil) != holds(toRead) {
			r.t.Fatalf("client %d: writing %v, reading %v; the model has %v",
				i, rw.Lease() != nil, rw.RLease() != nil, r.model.holders)
		}
	}
}
