package checker

import (
	"testing"
	"time"
)

// Process options in the histories below.
const (
	minHold = 500 * time.Millisecond // for process 0
	maxWait = 300 * time.Millisecond // for process 1
)

// withMinHold gives process 0 a MinHold, and one hold from 1 to 50.
func (b *builder) withMinHold() *Op {
	b.Processes[0].MinHold = minHold
	return b.holds(0, 0, 1, 50, 10)
}

// withMaxWait gives process 1 a MaxWait, and a call at 0 that is refused at
// refused, or never if that is 0.
func (b *builder) withMaxWait(refused int) *Op {
	b.Processes[1].MaxWait = maxWait
	o := &Op{Process: 1, Slot: 1, Kind: "Mutex", Number: 1, Called: at(0), Bounded: true}
	if refused != 0 {
		o.Refused = at(refused)
	}
	b.Ops = append(b.Ops, o)
	return o
}

// observed gives process 0 an Observer, and one hold with token 10.
func (b *builder) observed() *Op {
	b.Processes[0].Observed = true
	o := b.holds(0, 0, 1, 50, 10)
	o.Number = 1
	return o
}

// emits adds events caused by o's calls.
func (b *builder) emits(o *Op, kinds ...EventKind) {
	for _, kind := range kinds {
		e := &Event{Process: o.Process, Key: o.Key, Op: o.Number, Kind: kind, Read: o.Read}
		e.Fence = o.Token
		if kind == EventWaiting || kind == EventNotAcquired {
			e.Fence = 0
		}
		b.Events = append(b.Events, e)
	}
}

// optionCases are histories in which locks have options.
var optionCases = map[string]testCase{
	"a lock that is taken before MinHold has passed": {func(h *builder) {
		h.withMinHold()
		h.holds(1, 400, 401, 410, 20)
	}, []string{"min hold"}},
	"a lock that is taken after MinHold": {func(h *builder) {
		h.withMinHold()
		h.holds(1, 510, 511, 520, 20)
	}, nil},
	"a waiter that gets the lock after MinHold": {func(h *builder) {
		h.withMinHold()
		h.holds(1, 20, 510, 520, 20)
	}, nil},
	"a waiter that polls long after MinHold": {func(h *builder) {
		h.withMinHold()
		h.request(h.holds(1, 20, 1020, 1030, 20), Acquire, 600, No)
	}, []string{"idle"}},
	"a lock that is handed off before MinHold": {func(h *builder) {
		a := h.withMinHold()
		b := h.holds(0, 20, 51, 60, 11)
		h.handsOff(a, b)
		h.request(b, Release, 60, Yes)
	}, []string{"min hold"}},
	"a lock that the server lost before MinHold": {func(h *builder) {
		h.withMinHold()
		h.holds(1, 400, 401, 410, 20)
		h.fault(MayLoseData, everywhere, 0, 300, 301)
	}, nil},
	"a lock that the server lost before the last reader came": {func(h *builder) {
		h.joins(h.holds(0, 45, 46, 300, 10), h.withMinHold())
		h.Requests[len(h.Requests)-1].Sent = at(300)
		h.holds(1, 400, 401, 410, 20)
		h.fault(MayLoseData, everywhere, 0, 30, 31)
	}, nil},
	"a lock that a process hands off after the server lost it": {func(h *builder) {
		a := h.holds(1, 0, 1, 10, 9)
		h.fault(MayLoseData, everywhere, 0, 15, 16)
		h.Processes[0].MinHold = minHold
		h.holds(0, 20, 21, 50, 10)
		h.handsOff(a, h.holds(1, 60, 61, 70, 20))
	}, nil},
	"a lock that was lost before MinHold": {func(h *builder) {
		o := h.withMinHold()
		o.Lost, o.Limited, o.Released = at(45), true, false
		h.holds(1, 400, 401, 410, 20)
	}, nil},
	"a lock whose release had no reply": {func(h *builder) {
		o := h.withMinHold()
		o.Released = false
		h.Requests[len(h.Requests)-1].Outcome = Unknown
		h.holds(1, 400, 401, 410, 20)
	}, nil},
	"a multi-lock call's lock that is taken before MinHold has passed": {func(h *builder) {
		o := h.withMinHold()
		o.Multi, o.Released = true, false
		h.holds(1, 400, 401, 410, 20)
	}, []string{"min hold"}},
	"a reader alongside a reader that has unlocked before MinHold": {func(h *builder) {
		h.withMinHold().Read = true
		h.holds(1, 60, 61, 70, 20).Read = true
	}, nil},
	"MinHold counts from the last reader": {func(h *builder) {
		a := h.withMinHold()
		h.joins(h.holds(0, 45, 46, 300, 10), a)
		h.Requests[len(h.Requests)-1].Sent = at(300)
		h.holds(1, 515, 516, 520, 20)
	}, []string{"min hold"}},
	"a TryLock that is refused before MinHold has passed": {func(h *builder) {
		h.withMinHold()
		h.tryLock(1, 60, 110)
	}, nil},
	"a TryLock that is refused after MinHold": {func(h *builder) {
		h.withMinHold()
		h.tryLock(1, 600, 650)
	}, []string{"try lock"}},
	"a waiter behind a reader that gave up at its grant": {func(h *builder) {
		h.Processes[0].MinHold = minHold
		o := h.tryLock(0, 0, 40)
		o.Read, o.Try, o.GaveUp = true, false, true
		h.holds(1, 20, 545, 560, 20)
	}, nil},

	"a call that ends with MaxWait": {func(h *builder) { h.withMaxWait(550) }, nil},
	"a call that ends long after MaxWait": {func(h *builder) {
		h.withMaxWait(560)
	}, []string{"max wait"}},
	"a call that waits for its withdrawal on a slow network": {func(h *builder) {
		h.withMaxWait(950)
		h.fault(DelaysMessages, 1, AllKeys, 0, 2000)
	}, nil},
	"a call that waits too long for its withdrawal on a slow network": {func(h *builder) {
		h.withMaxWait(960)
		h.fault(DelaysMessages, 1, AllKeys, 0, 2000)
	}, []string{"max wait"}},
	"a multi-lock call that releases its locks after MaxWait": {func(h *builder) {
		h.withMaxWait(1300).Multi = true
	}, nil},
	"a call that ends long after MaxWait, in a process that was stopped": {func(h *builder) {
		h.withMaxWait(560)
		h.fault(StopsProcess, 1, AllKeys, 100, 400)
	}, nil},
	"a call that is granted the lock long after MaxWait": {func(h *builder) {
		h.holds(0, 0, 1, 690, 10)
		h.holds(1, 5, 700, 710, 20).Bounded = true
		h.Processes[1].MaxWait = maxWait
	}, []string{"max wait"}},
	"a TryLock long after MaxWait": {func(h *builder) { h.withMaxWait(560).Bounded = false }, nil},
	"a call that gives up before MaxWait": {func(h *builder) {
		h.withMaxWait(290).TimedOut = true
	}, []string{"max wait"}},
	"a call whose context ends before MaxWait": {func(h *builder) { h.withMaxWait(290) }, nil},
	"a call that never returns": {func(h *builder) {
		h.withMaxWait(0)
	}, []string{"max wait"}},
	"a call in a process that is killed": {func(h *builder) { h.dies(h.withMaxWait(0), 200) }, nil},

	"events of a hold": {func(h *builder) {
		h.emits(h.observed(), EventWaiting, EventAcquired, EventReleased)
	}, nil},
	"an unlock without an event": {func(h *builder) {
		h.emits(h.observed(), EventAcquired)
	}, []string{"events"}},
	"an unlock without an event, in a process that is killed then": {func(h *builder) {
		o := h.observed()
		o.Unlocked, o.Released = 0, false
		h.emits(o, EventAcquired)
		h.dies(o, 51)
	}, nil},
	"an unlock with two events": {func(h *builder) {
		h.emits(h.observed(), EventAcquired, EventReleased, EventReleased)
	}, []string{"events"}},
	"an unlock whose event comes before the acquisition": {func(h *builder) {
		h.emits(h.observed(), EventReleased, EventAcquired)
	}, []string{"events"}},
	"an event with another token": {func(h *builder) {
		o := h.observed()
		h.emits(o, EventAcquired, EventReleased)
		for _, e := range h.Events {
			e.Fence++
		}
	}, []string{"events"}},
	"a call with two waiting events": {func(h *builder) {
		h.emits(h.observed(), EventWaiting, EventWaiting, EventAcquired, EventReleased)
	}, []string{"events"}},
	"a loss with an event": {func(h *builder) {
		o := h.observed()
		o.Lost, o.Limited, o.Released = at(45), true, false
		h.emits(o, EventAcquired, EventLost, EventReleased)
	}, nil},
	"a loss without an event": {func(h *builder) {
		o := h.observed()
		o.Lost, o.Limited, o.Released = at(45), true, false
		h.emits(o, EventAcquired, EventReleased)
	}, []string{"events"}},
	"a loss with two events": {func(h *builder) {
		h.emits(h.observed(), EventAcquired, EventLost, EventLost, EventReleased)
	}, []string{"events"}},
	"a refusal with the event of an acquisition": {func(h *builder) {
		h.Processes[0].Observed = true
		o := h.tryLock(0, 0, 10)
		o.Try, o.Number = false, 1
		h.emits(o, EventAcquired, EventReleased)
	}, []string{"events"}},
	"a refusal with its event": {func(h *builder) {
		h.Processes[0].Observed = true
		o := h.tryLock(0, 0, 10)
		o.Try, o.Number = false, 1
		h.emits(o, EventNotAcquired)
	}, nil},
	"one of two readers unlocks without an event": {func(h *builder) {
		a := h.observed()
		b := h.holds(0, 10, 11, 60, 10)
		b.Number = 2
		h.joins(b, a)
		h.emits(a, EventAcquired)
		h.emits(b, EventAcquired, EventReleased)
	}, []string{"events"}},
	"one of two readers unlocks for another": {func(h *builder) {
		a := h.observed()
		b := h.holds(0, 10, 11, 60, 10)
		b.Number = 2
		h.joins(b, a)
		h.emits(a, EventAcquired)
		h.emits(b, EventAcquired, EventReleased, EventReleased)
	}, nil},
	"a lease that is retained, and never is released": {func(h *builder) {
		h.emits(h.observed(), EventAcquired, EventReleased, EventRetained)
	}, []string{"events"}},
}

func TestOptionHistories(t *testing.T) { runCases(t, optionCases) }

func TestMinHoldNeedsAMajority(t *testing.T) {
	for reached, want := range map[int]bool{1: false, 2: true} {
		h := &builder{History: &History{TTL: time.Second, Servers: 3}}
		o := &Op{ID: "0:0", Released: true}
		h.aliveUntil = map[string]Instant{o.ID: at(1000)}
		for server := range reached {
			h.onServer(server, o, Release, 50, Yes)
		}
		if got := h.releasedInTime(0)[o.ID]; got != want {
			t.Errorf("the release reached %d of 3 servers, and counts: %v", reached, got)
		}
	}
}
