package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/chaos/judge"
	"github.com/warlock-go/warlock/internal/lease"
)

// In some runs the locks of most processes, or of all, are semaphores. The others have their
// usual locks on the same keys.

// drawSemaphores draws whether p has semaphores, and with which limits. Processes may differ in
// them, as in a rollout.
func (p *Plan) drawSemaphores() {
	r := rand.New(rand.NewPCG(p.Seed, 9))
	if p.Quorum || r.IntN(semaphoresOneOf) != 0 {
		return
	}
	p.Limits = [...][]int{{1}, {2}, {3}, {5}, {5, 2, 3}, {5, 2, 3}}[r.IntN(6)]
	p.Beside = r.IntN(3) == 0
	p.NewLimits = r.IntN(3) == 0
	if p.NewLimits && r.IntN(2) == 0 {
		// Holds and pauses are as short as a round trip, so that a process has tries, waiters,
		// releases and changes of the limit in flight at once.
		p.Keys, p.Goroutines, p.Beat = 1, 6, 0
		p.Hold, p.Pause = p.TTL/2000, p.TTL/2000
	}
}

// semaphoresOneOf is of how many seeds without a quorum one has semaphores.
const semaphoresOneOf = 6

// semaphores returns what String says of the semaphores.
func (p *Plan) semaphores() (s string) {
	if len(p.Limits) > 0 {
		s = fmt.Sprintf(", semaphores of %v permits", p.Limits)
	}
	if p.Beside {
		s += ", beside other locks"
	}
	if p.NewLimits {
		s += ", with limits that change"
	}
	return s
}

// limit returns the limit of all semaphores; 0: they differ in it, or there are none.
func (p *Plan) limit() int {
	if len(p.Limits) != 1 || p.NewLimits {
		return 0
	}
	return p.Limits[0]
}

// hasSemaphores reports whether the locks of a process are semaphores.
func (p *Plan) hasSemaphores(process int) bool {
	return len(p.Limits) > 0 && !(p.Beside && process%3 == 2)
}

// limitOf returns the first limit of a process that has semaphores.
func (p *Plan) limitOf(process int) int { return p.Limits[process%len(p.Limits)] }

// A semaphore is a Semaphore of a process.
//
// The holder of a permit that Do took has its lease. A permit that Acquire took is loose: a
// Release may end that of any goroutine. Only Observers are told which one.
type semaphore struct {
	*warlock.Semaphore
	process *process

	mu        sync.Mutex // guards the following, and the ops of loose permits
	limits    []int      // all that it has had, in order
	calls     map[int]*attempt
	held      map[int64]*attempt // the attempts that have a loose permit, by its token
	lost      map[int64]bool     // by token
	released  map[int]int64      // by op: the token of the permit that its goroutine released
	releasing int                // calls that release a loose permit and have not returned
}

func (p *process) newSemaphore(key int) *semaphore {
	limit := p.plan.limitOf(p.number)
	client := p.clients[p.siteOf(key)]
	return &semaphore{
		Semaphore: warlock.NewSemaphore(client, p.keys[key], limit, p.plan.TTL, p.options()...),
		process:   p, limits: []int{limit},
		calls: make(map[int]*attempt), held: make(map[int64]*attempt),
		lost: make(map[int64]bool), released: make(map[int]int64),
	}
}

// setLimit changes the limit.
func (s *semaphore) setLimit(limit int) {
	s.mu.Lock()
	s.limits = append(s.limits, limit)
	s.mu.Unlock()
	s.SetLimit(limit)
}

// noteCall notes the limits at the call of a.
func (s *semaphore) noteCall(a *attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.firstLimit = len(s.limits) - 1
	s.noteLimitsLocked(a)
}

// noteLimitsLocked notes the highest limits so far: of all time, and since the call of a.
func (s *semaphore) noteLimitsLocked(a *attempt) {
	a.Limit, a.LocalLimit = slices.Max(s.limits), slices.Max(s.limits[a.firstLimit:])
}

// observe notes which permits calls take and release, and which are lost.
func (s *semaphore) observe(op int, e warlock.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch e.Kind {
	case warlock.EventAcquired:
		if a := s.calls[op]; a != nil {
			a.Token, a.Granted = e.Fence, s.process.now()
			s.noteLimitsLocked(a)
			s.held[e.Fence] = a
		}
	case warlock.EventLost:
		s.lost[e.Fence] = true
	case warlock.EventReleased:
		s.released[op] = e.Fence
	}
}

// runPermit carries out an op on a semaphore. r is a source of its chance.
func (p *process) runPermit(s *semaphore, c choices, r *rand.Rand, g int) {
	if p.plan.NewLimits && r.IntN(2) == 0 {
		s.setLimit(1 + r.IntN(5))
	}
	if p.plan.NewLimits && r.IntN(3) > 0 { // else the process is nearly always in the queue
		c.way = tries
	}
	if c.way == locksAll {
		c.way = waits
	}
	a := p.newAttempt(c, g)
	ctx, ended, cancel := p.context(c, a)
	defer cancel()
	a.Called = p.now()
	a.note()
	a.tell("asks for a permit")
	if a.Loose = p.uses.Observed && !c.do; a.Loose {
		a.acquire(ctx, s, c, ended)
	} else {
		a.doPermit(ctx, s, c, ended)
	}
}

// doPermit holds a permit by Do or TryDo.
func (a *attempt) doPermit(
	ctx context.Context, s *semaphore, c choices, ended func() time.Time,
) {
	ran, p := false, a.process
	hold := func(ctx context.Context) error {
		ran = true
		a.noteEnd(ended())
		s.mu.Lock()
		s.noteLimitsLocked(a)
		s.mu.Unlock()
		a.granted(warlock.LeaseFrom(ctx))
		a.hold(c)
		a.checkLease()
		a.UnlockCalled = p.now()
		a.tell("releases its permit")
		a.note()
		return nil
	}
	var err error
	if c.way == tries {
		_, err = s.TryDo(ctx, hold)
	} else {
		err = s.Do(ctx, hold)
	}
	if !ran {
		a.noteEnd(ended())
		a.refused(err, c)
		return
	}
	if a.Lost != 0 && !errors.Is(err, warlock.ErrLeaseLost) {
		a.NoteProblem("Do returned %v though the lease was lost", err)
	}
	a.Unlocked, a.Taken = p.now(), a.Taken || errors.Is(err, lease.ErrTaken)
	a.tell("has released its permit: %v", err)
	a.note()
}

// acquire holds a loose permit.
func (a *attempt) acquire(ctx context.Context, s *semaphore, c choices, ended func() time.Time) {
	s.mu.Lock()
	number := a.Number
	s.calls[number] = a
	s.mu.Unlock()
	var err error
	acquired := false
	if c.way == tries {
		acquired, err = s.TryAcquireContext(ctx)
	} else {
		err = s.Acquire(ctx)
		acquired = err == nil
	}
	if !acquired {
		a.noteEnd(ended())
		a.refused(err, c)
		return
	}
	a.tell("has a loose permit")
	every := max(a.process.plan.TTL/50, c.hold/20)
	for left := c.hold; left > 0; left -= every {
		s.check(a)
		if !a.process.sleep(min(left, every)) {
			return
		}
	}
	s.check(a)
	s.release(a, c)
}

// check notes whether a still has its loose permit. That is not known while another is being
// released, nor right after a pause, when the process has yet to notice that leases have ended.
func (s *semaphore) check(a *attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, now := s.process, s.process.now()
	switch {
	case s.lost[a.Token]:
		if a.Lost == 0 {
			a.Lost = now
			a.tell("has lost its loose permit, token %d", a.Token)
		}
	case s.releasing == 0 && !p.pausedBetween(time.Now().Add(-time.Millisecond), time.Now()):
		a.Checked = judge.LeaseCheck{At: now, Read: now, Deadline: now}
	}
	a.note()
}

// release releases a loose permit. If that is another's, a has that op from then on, and the
// other one has the op of a.
func (s *semaphore) release(a *attempt, c choices) {
	p := s.process
	if p.dead.Load() {
		return
	}
	s.mu.Lock()
	number, called := a.Number, p.now()
	s.releasing++
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), opNumber{}, number))
	defer cancel()
	if c.cancelled {
		cancel()
	}
	err := s.ReleaseContext(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.releasing--
	token := s.released[number]
	b := s.held[token]
	if b == nil {
		a.NoteProblem("it released token %d, which no goroutine has: %v", token, err)
		a.note()
		return
	}
	delete(s.held, token)
	if b != a {
		a.Op, b.Op = b.Op, a.Op
		s.held[b.Token] = b
	}
	a.UnlockCalled = called
	a.unlocked(err)
}

// sameLimits reports whether p and q have the same semaphores.
func (p *Plan) sameLimits(q *Plan) bool {
	return slices.Equal(p.Limits, q.Limits) && p.Beside == q.Beside && p.NewLimits == q.NewLimits
}
