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
	"a lock that is handed off before MinHold": {func(h *builder) {
		a := h.withMinHold()
		b := h.holds(0, 20, 51, 60, 11)
		h.handsOff(a, b)
		h.request(b, Release, 60, Yes)
	}, []string{"min hold"}},
	"MinHold counts from the last reader": {func(h *builder) {
		a := h.withMinHold()
		h.joins(h.holds(0, 45, 46, 300, 10), a)
		h.Requests[len(h.Requests)-1].Sent = at(300)
		h.holds(1, 515, 516, 520, 20)
	}, []string{"min hold"}},

	"a call that ends with MaxWait": {func(h *builder) { h.withMaxWait(550) }, nil},
	"a call that ends long after MaxWait": {func(h *builder) {
		h.withMaxWait(560)
	}, []string{"max wait"}},
	"a call that gives up before MaxWait": {func(h *builder) {
		h.withMaxWait(290).TimedOut = true
	}, []string{"max wait"}},
	"a call that never returns": {func(h *builder) {
		h.withMaxWait(0)
	}, []string{"max wait"}},

	"events of a hold": {func(h *builder) {
		h.emits(h.observed(), EventWaiting, EventAcquired, EventReleased)
	}, nil},
	"an unlock without an event": {func(h *builder) {
		h.emits(h.observed(), EventAcquired)
	}, []string{"events"}},
	"an unlock with two events": {func(h *builder) {
		h.emits(h.observed(), EventAcquired, EventReleased, EventReleased)
	}, []string{"events"}},
	"an event with another token": {func(h *builder) {
		o := h.observed()
		h.emits(o, EventAcquired, EventReleased)
		for _, e := range h.Events {
			e.Fence++
		}
	}, []string{"events"}},
	"a loss without an event": {func(h *builder) {
		o := h.observed()
		o.Lost, o.Limited, o.Released = at(45), true, false
		h.emits(o, EventAcquired, EventReleased)
	}, []string{"events"}},
}

func TestOptionHistories(t *testing.T) { runCases(t, optionCases) }
