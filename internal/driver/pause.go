package driver

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// Once a read-only server has rejected a script, one command in each trialInterval is sent as a
// trial. The others wait for the next trial, and fail if that is rejected. So a command fails only
// if the server was read-only after it began. A Hurried command fails at once if there has just
// been a rejection. Otherwise it becomes an early trial if a budget allows, or else waits too.

const (
	trialInterval = 100 * time.Millisecond

	// TrialWait is how long it may take until a trial has an outcome, if the server is near.
	TrialWait = 2 * trialInterval

	// pauseMemory is how long a pause lasts without a trial. Rounds of renewals are far apart.
	pauseMemory = time.Minute
)

// noTrial is the number of a command whose script was not paused. Trials count from 1.
const noTrial = 0

// scriptPauses holds the pauses for one server. The zero value is ready to use.
type scriptPauses struct {
	anyPaused atomic.Bool // false only if byScript is empty

	mu     sync.Mutex // guards the fields below, and those of each pause
	trials int64      // the number of the latest

	// A replica still runs the scripts that only read, so each has a pause of its own.
	byScript map[any]*pause
}

// A pause holds back the commands with one script.
type pause struct {
	nextTrial time.Time

	err           error // of the latest rejection
	rejectedAt    time.Time
	rejectedTrial int64 // the highest number of a trial that was rejected

	// changed is closed after a rejection, and when the pause ends. It is nil without sleepers,
	// because a later synctest bubble could not use it.
	changed  chan struct{}
	sleepers int
}

func (p *pause) justRejected() bool { return time.Since(p.rejectedAt) < TrialWait }

func (p *pause) isOld() bool {
	wait := time.Until(p.nextTrial) // too long if it is from another synctest bubble
	return wait < -pauseMemory || wait > trialInterval
}

// IsPaused reports whether script is paused.
func (a *adapter) IsPaused(script any) bool {
	all := &a.readOnly.pauses
	all.mu.Lock()
	defer all.mu.Unlock()
	p := all.byScript[script]
	return p != nil && !p.isOld()
}

// await waits until t may be sent, and returns its number as a trial. allowEarly is asked before
// a trial that is not due.
func (all *scriptPauses) await(
	ctx context.Context, t *Trip, allowEarly func() bool,
) (trial int64, err error) {
	if !all.anyPaused.Load() {
		return noTrial, nil
	}
	earlier := all.arrive()
	for {
		trial, s, err := all.decide(t, earlier, allowEarly)
		if s == nil {
			return trial, err
		}
		select {
		case <-s.changed:
		case <-ctx.Done():
		case <-time.After(s.untilTrial):
		}
		all.endSleep(s.pause)
		if err := ctx.Err(); err != nil {
			return noTrial, NotSent(err)
		}
	}
}

// arrive forgets old pauses, and returns the number of the latest trial.
func (all *scriptPauses) arrive() int64 {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.byScript, func(_ any, p *pause) bool { return p.isOld() })
	all.anyPaused.Store(len(all.byScript) > 0)
	return all.trials
}

// A sleep is a command's wait for a pause to change.
type sleep struct {
	pause      *pause
	changed    <-chan struct{}
	untilTrial time.Duration
}

// decide returns the results of await for t, which arrived after trial earlier. If it returns a
// sleep instead, the caller must call endSleep and ask again.
func (all *scriptPauses) decide(
	t *Trip, earlier int64, allowEarly func() bool,
) (trial int64, _ *sleep, _ error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	p := all.byScript[t.Scripts[0].Body]
	if p == nil {
		return noTrial, nil, nil
	}
	wait := time.Until(p.nextTrial)
	switch {
	case p.rejectedTrial > earlier:
		return noTrial, nil, stillReadOnlyError{p.err}
	case wait <= 0 || t.Hurried && !p.justRejected() && allowEarly():
		all.trials++
		p.nextTrial = time.Now().Add(trialInterval)
		return all.trials, nil, nil
	case t.Hurried && p.justRejected():
		return noTrial, nil, stillReadOnlyError{p.err}
	}
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	p.sleepers++
	return noTrial, &sleep{pause: p, changed: p.changed, untilTrial: wait}, nil
}

func (all *scriptPauses) endSleep(p *pause) {
	all.mu.Lock()
	defer all.mu.Unlock()
	p.sleepers--
	if p.sleepers == 0 {
		p.changed = nil
	}
}

// lastRejection returns the error of a script that has just been rejected, or nil.
func (all *scriptPauses) lastRejection() error {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, p := range all.byScript {
		if p.justRejected() {
			return p.err
		}
	}
	return nil
}

func (p *pause) wakeLocked() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

// onRejected pauses script, whose command with the given number has failed with err.
func (all *scriptPauses) onRejected(script any, trial int64, err error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	p := all.byScript[script]
	if p == nil {
		if all.byScript == nil {
			all.byScript = make(map[any]*pause)
		}
		p = &pause{nextTrial: time.Now().Add(trialInterval)}
		all.byScript[script] = p
		all.anyPaused.Store(true)
	}
	p.err = err
	p.rejectedAt = time.Now()
	p.rejectedTrial = max(p.rejectedTrial, trial)
	p.wakeLocked()
}

// end ends the pause of script, if it has one.
func (all *scriptPauses) end(script any) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if p := all.byScript[script]; p != nil {
		p.wakeLocked()
		delete(all.byScript, script)
	}
}
