package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/dev/chaos/drive"
)

// Lock kinds.
const (
	mutex   = "Mutex"
	rwMutex = "RWMutex"
	keyed   = "Keyed"
	lockAll = "LockAll"
	doAll   = "DoAll"
	permit  = "Semaphore"
)

// run starts a process's goroutines, each of which runs ops ops.
func (w *world) run(p *process, ops int) {
	for g := range w.plan.Goroutines {
		p.load.Go(func() {
			r := w.newRand(uint64(p.number), uint64(g), 3)
			apiRand := w.newRand(uint64(p.number), uint64(g), 4)
			for range ops {
				pause := w.untilBurst(time.Duration(r.Int64N(int64(w.plan.Pause))) + 1)
				if !p.sleep(pause) || !p.awaitBeat(g) {
					return
				}
				p.runOp(r, apiRand, g)
			}
		})
	}
	p.runCrowds()
	p.runOrders()
	if w.stream != nil {
		p.load.Go(func() { w.stream.run(p) })
	}
}

// sleep sleeps on the process's clock. It returns false if the process has died.
func (p *process) sleep(d time.Duration) bool {
	timer := p.clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.Chan():
		return !p.dead.Load()
	case <-p.ctx.Done():
		return false
	}
}

// awaitBeat makes goroutine g sleep, in bubble time, until the plan's next beat,
// if any. Goroutines wake nanoseconds apart, because simultaneous timers fire in
// any order. It returns false if the process has died.
func (p *process) awaitBeat(g int) bool {
	if p.plan.Beat == 0 {
		return true
	}
	apart := time.Duration(p.number*p.plan.Goroutines + g)
	timer := time.NewTimer(p.plan.Beat - time.Since(p.began)%p.plan.Beat + apart)
	defer timer.Stop()
	select {
	case <-timer.C:
		return !p.dead.Load()
	case <-p.ctx.Done():
		return false
	}
}

// A method is the call with which an op locks.
type method int

const (
	lockBlocking    method = iota // LockContext without a timeout
	lockWithTimeout               // LockContext with a timeout
	tryLock                       // TryLockContext
	lockMulti                     // LockAll, or DoAll
)

// choices holds the random decisions for one op.
type choices struct {
	method   method
	key      int
	read     bool
	timeout  time.Duration // context timeout for lockWithTimeout
	deadline bool          // the context has a deadline instead of being canceled
	hold     time.Duration
	extend   time.Duration // TTL to pass to Extend, or 0 for no call
	extendAt time.Duration // how long before the end of the hold to extend
	canceled bool          // unlock with a canceled context
	release  bool          // first release the key's last holder by ID
	do       bool          // use DoAll instead of LockAll; if holders linger, also Do or RDo
}

func (p *process) choose(r *rand.Rand) choices {
	key := (p.plan.FirstKey + r.IntN(p.plan.Keys)) % len(p.keys)
	c := choices{key: key, read: r.Float64() < p.plan.Reads}
	switch x := r.Float64(); {
	case x < 0.1:
		c.method = tryLock
	case x < 0.4:
		c.method = lockWithTimeout
	case x < 0.5:
		c.method = lockMulti
	}
	c.timeout = time.Duration(r.Int64N(int64(p.plan.TTL/2))) + 1
	c.deadline = r.IntN(2) == 0
	u := r.Float64()
	c.hold = time.Duration(u * u * float64(p.plan.Hold))
	if p.plan.keepsLeases() && r.IntN(4) > 0 { // so that it needs several renewals
		c.hold += 3 * p.plan.TTL / 2
	}
	extends := p.plan.Extends
	if p.profile == withoutRenewal { // the only way to hold for longer
		extends = max(extends, oftenExtends)
	}
	if r.Float64() < extends {
		c.extend = p.plan.TTL + time.Duration(r.Int64N(int64(p.plan.TTL)))
		c.extendAt = time.Duration(r.Float64() * float64(c.hold))
		if p.plan.Attack != nil { // at once, while the requests for the lock are still in flight
			c.extendAt = c.hold
		}
	}
	c.canceled = r.IntN(20) == 0
	c.release = r.Float64() < p.plan.Releases
	return c
}

// oftenExtends is the fraction of holds that a process without renewal extends.
const oftenExtends = 0.5

// runOp runs one op. r and apiRand are independent random sources.
func (p *process) runOp(r, apiRand *rand.Rand, g int) {
	c := p.choose(r)
	c.do = apiRand.IntN(2) == 0
	if c.release {
		p.releaseByID(c.key)
	}
	p.runChoices(c, r, apiRand, g)
}

// runChoices runs the op that c describes.
func (p *process) runChoices(c choices, r, apiRand *rand.Rand, g int) {
	if p.acquires {
		p.runAcquire(c, apiRand, g)
		return
	}
	if s, ok := p.locks[c.key].(*semaphore); ok {
		p.runPermit(s, c, apiRand, g)
		return
	}
	if c.method == lockMulti {
		p.newMultiLock(c, g, func(int) bool { return r.IntN(3) > 0 }).run()
		return
	}
	a := p.newAttempt(c, g)
	ctx, ended, cancel := p.context(c, a)
	defer cancel()
	a.Called = p.now()
	if p.plan.Linger > 0 && c.do && c.method != tryLock {
		a.do(ctx, c, ended)
		return
	}
	granted, err := a.lock(ctx, c)
	a.checkReturnTime(ended())
	if !granted {
		a.refused(err, c)
		return
	}
	a.granted(a.Lease())
	a.hold(c)
	a.linger()
	a.unlock(c)
	if p.retains && r.IntN(yieldsOneOf) == 0 {
		a.logf("yields: %v", a.Locker.Yield(p.ctx))
	}
}

// A process that retains locks yields after one in yieldsOneOf ops.
const yieldsOneOf = 20

// context returns an op's context, a function that returns when it ended (or zero
// if it has not), and a cancel function.
func (p *process) context(c choices, a *attempt) (context.Context, func() time.Time, func()) {
	ctx := context.WithValue(p.ctx, opNumber{}, a.Number)
	if c.method != lockWithTimeout && c.method != lockMulti {
		return ctx, func() time.Time { return time.Time{} }, func() {}
	}
	end := time.Now().Add(c.timeout)
	if c.method == lockMulti {
		end = end.Add(2 * p.plan.TTL)
	}
	ended := func() time.Time {
		if time.Now().Before(end) {
			return time.Time{}
		}
		return end
	}
	if c.deadline {
		ctx, cancel := context.WithDeadline(ctx, end)
		return ctx, ended, cancel
	}
	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(time.Until(end), cancel)
	return ctx, ended, func() { timer.Stop(); cancel() }
}

// An attempt is a simulated process's op. It also logs its steps to the story.
type attempt struct {
	drive.Attempt
	process    *process
	firstLimit int // index into the semaphore's limits at the time of the call
}

func (p *process) newAttempt(c choices, g int) *attempt {
	a := &attempt{process: p}
	a.Op = &checker.Op{
		Process: p.number, Slot: p.slot, Number: int(p.ops.Add(1)), Goroutine: g, Key: c.key,
		Try: c.method == tryLock || p.profile == retries,
	}
	if p.acquires {
		a.useAcquire(c.read)
	} else if s, ok := p.locks[c.key].(*semaphore); ok {
		a.Kind = permit
		s.recordCall(a)
	} else {
		a.Use(p.locks[c.key], p.keyed[p.siteOf(c.key)], c.read)
	}
	a.Limited = p.profile == withoutRenewal || p.profile == maxHold
	a.Bounded = p.uses.MaxWait > 0 && c.method != tryLock
	if c.method == lockWithTimeout {
		a.Patience = c.timeout
	}
	if p.uses.MaxWait > 0 && (a.Patience == 0 || a.Patience > p.uses.MaxWait) {
		a.Patience = p.uses.MaxWait
	}
	return a
}

// record records the op's progress, unless the process is dead.
func (a *attempt) record() {
	if a.process.dead.Load() {
		return
	}
	o := *a.Op
	a.process.recorder.Op(&o)
}

func (a *attempt) logf(format string, args ...any) {
	if a.process.dead.Load() {
		return
	}
	mode := "writer"
	switch {
	case a.Read:
		mode = "reader"
	case a.Limit > 0:
		mode = "permit"
	}
	a.process.logf(a.process, a.process.keys[a.Key],
		"op %d (%s, %s): %s", a.Number, a.Kind, mode, fmt.Sprintf(format, args...))
}

func (a *attempt) lock(ctx context.Context, c choices) (bool, error) {
	a.record()
	a.logf("locks")
	return a.Lock(ctx, c.method == tryLock)
}

// checkReturnTime reports a call that kept running long after its context ended
// at end. A zero end means that the context has not ended.
func (a *attempt) checkReturnTime(end time.Time) {
	const maxDelay = time.Second
	if late := time.Since(end); !end.IsZero() && late > maxDelay &&
		!a.process.pausedBetween(end, time.Now()) {
		a.RecordProblem("the call returned %v after the end of its context", late)
	}
}

// refused records that the call returned without the lock.
func (a *attempt) refused(err error, c choices) {
	a.Refused = a.process.now()
	ended := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
	a.GaveUp = ended || err != nil && !errors.Is(err, warlock.ErrNotAcquired)
	a.Unavailable = errors.Is(err, warlock.ErrUnavailable)
	outcome := errors.Is(err, warlock.ErrNotAcquired) || a.Unavailable
	a.TimedOut = a.Bounded && outcome && !ended && a.process.profile != retries
	durable := a.process.plan.Durable && errors.Is(err, warlock.ErrNotDurable)
	expected := c.method == tryLock || ended || a.TimedOut || durable
	if !expected && a.process.profile != retries {
		a.RecordProblem("the call failed: %v", err)
	}
	a.checkCallError(err)
	a.logf("did not get the lock: %v", err)
	a.record()
}

// granted records the grant.
func (a *attempt) granted(held drive.Lease) {
	p := a.process
	if !a.RecordGrant(p.now(), held) {
		a.record()
		return
	}
	p.setHolder(a.Key, a.ID)
	p.watchHold(a)
	a.checkLease()
	a.logf("has the lock, token %d, ID %s", a.Token, a.ID)
	a.record()
}

func (w *world) setHolder(key int, id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.holders[key] = id
}

// checkLease records and reports whether the lease is still held. A paused
// process records no successful check: its clock is stopped, so it would appear
// to trust the lease too late.
func (a *attempt) checkLease() bool {
	if a.Held == nil {
		return false
	}
	p := a.process
	at, deadline := p.now(), p.instant(p.clock.bubbleTime(a.Held.Deadline()))
	ctx := a.Held.Context()
	if ctx.Err() == nil {
		if !p.isPaused() {
			a.Checked = checker.LeaseCheck{At: at, Read: at, Deadline: deadline}
			p.recordShortfalls(a.Op)
		}
		return true
	}
	if a.RecordLoss(at) {
		a.logf("has lost its lease: %v", context.Cause(ctx))
	}
	return false
}

// hold holds the lock for the chosen time.
func (a *attempt) hold(c choices) {
	p := a.process
	c.hold = p.untilBurst(c.hold)
	every := max(p.plan.TTL/50, c.hold/20)
	for left := c.hold; left > 0 && a.checkLease(); left -= every {
		if c.extend > 0 && left <= c.extendAt {
			a.extend(c.extend)
			c.extend = 0
		}
		if !p.sleep(min(left, every)) {
			return
		}
		a.record()
	}
}

func (a *attempt) extend(by time.Duration) {
	ctx, cancel := context.WithTimeout(a.process.ctx, a.process.plan.TTL)
	defer cancel()
	err := a.Held.Extend(ctx, by)
	if p := a.process.plan; err != nil && p.onlyCloses() && p.mustKeep(a.Op) {
		a.RecordProblem("Extend failed although new connections work: %v", err)
	}
	a.logf("extends its lease by %v: %v", by, err)
}

// unlock unlocks and records the outcome.
func (a *attempt) unlock(c choices) {
	if a.process.dead.Load() {
		return
	}
	number := context.WithValue(context.Background(), opNumber{}, a.Number)
	ctx, cancel := context.WithCancel(number)
	defer cancel()
	if c.canceled {
		cancel()
	}
	a.recordUnlockCall()
	err := a.Locker.UnlockContext(ctx)
	a.unlocked(err)
}

// recordUnlockCall records the start of the unlock.
func (a *attempt) recordUnlockCall() {
	a.checkLease()
	a.UnlockCalled = a.process.now()
	a.logf("unlocks")
	a.record()
}

// unlocked records the result of an unlock.
func (a *attempt) unlocked(err error) {
	a.RecordUnlock(a.process.now(), err)
	a.checkUnlockError(err)
	a.logf("has unlocked: %v", err)
	a.record()
}

// releaseByID releases a key's last holder by ID, whether or not it still holds.
func (p *process) releaseByID(key int) {
	p.world.mu.Lock()
	id := p.holders[key]
	p.world.mu.Unlock()
	if id == "" {
		return
	}
	f := &checker.Fault{
		Name: "release by ID", Start: p.now(), End: p.now(), Key: key, Effects: checker.MayLoseData,
	}
	p.addFault(f)
	p.invariants.revoke(id)
	ctx, cancel := context.WithTimeout(p.ctx, p.plan.TTL/2)
	defer cancel()
	err := warlock.Release(ctx, p.clients[p.siteOf(key)], p.nameOf(key), id)
	p.world.mu.Lock()
	f.End = p.now()
	if err != nil && !errors.Is(err, warlock.ErrNotHeld) {
		f.End = f.End.Add(maxLateness + time.Second) // it may still run late
	}
	p.world.mu.Unlock()
	p.logf(p, p.keys[key], "releases %s: %v", id, err)
}
