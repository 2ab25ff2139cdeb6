package checker

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// The model of a key tracks its holders and its latest tokens. A history is correct
// if it is linearizable (Herlihy and Wing, 1990): its calls can be ordered so that
// each takes effect between its start and its return, and is legal at that point.
//
// A lease may expire, but only after a certain time, so a state also has a time. Each
// call takes effect as early as it can, but no earlier than the previous call. An op
// is granted the lock only once the holders have unlocked or their leases may have
// expired.
//
// The model allows every possibility for an unknown outcome. If a process was killed
// or an unlock got no reply, the hold may end at any later time or last until the
// lease expires; giving each holder an earliest end covers both cases. A locking call
// without a reply may have acquired and released the lock at any time. The model
// omits it, because it cannot affect whether a later call is legal.
//
// Permits share a key like readers, up to the highest limit of any op on the key. A
// permit's release may continue in the background, so it has an earliest end instead
// of an unlocking call.
//
// A refused try is a call too; see refusals.go.

// A holder is an op that holds the key in some state.
type holder struct {
	op      *Op
	ends    Instant // earliest time at which the hold may end without an unlock
	refuses bool    // see call.refuses
}

// A state is the state of one key.
type state struct {
	now           Instant // no call takes effect earlier
	token, writer int64   // highest token of any op, and of any writer
	holders       []holder
	refusals      int // how many have taken effect
}

// A call is a locking or an unlocking call of an op, or a refused try.
type call struct {
	*Op
	unlocks bool
	called  Instant // lock: earliest time at which it takes effect
	joined  bool    // lock: it acquires nothing; see checkTokens
	late    bool    // others may hold too; see History.inheritedLost and splitBrain
	split   bool    // another server may have granted the same token
	ends    Instant // lock: earliest time at which the hold may end without an unlock
	limit   int     // permit: how many may be held at once
	lossy   bool    // unlock: servers may have lost the lease unnoticed
	refuses bool    // lock: its hold makes refusals legal
	rank    int     // refusal: how many take effect before it
}

var seed = maphash.MakeSeed()

var model = porcupine.Model{
	Init:  func() any { return &state{} },
	Step:  func(s, in, _ any) (bool, any) { return s.(*state).step(in.(*call)) },
	Equal: func(a, b any) bool { return a.(*state).equal(b.(*state)) },
	Hash: func(s any) uint64 {
		st := s.(*state)
		return maphash.Comparable(seed, [3]int64{int64(st.now), st.token, int64(len(st.holders))})
	},
	DescribeOperation: func(in, _ any) string { return in.(*call).String() },
	DescribeState:     func(s any) string { return s.(*state).String() },
}

// step reports whether c is legal in s, and returns the resulting state.
func (s *state) step(c *call) (bool, any) {
	switch {
	case !c.granted():
		return s.refuse(c)
	case c.unlocks:
		return s.unlock(c)
	}
	return s.lock(c)
}

func (s *state) refuse(c *call) (bool, any) {
	held := slices.ContainsFunc(s.holders, func(h holder) bool { return h.refuses })
	if !held || c.rank != s.refusals || s.now > c.Refused {
		return false, nil
	}
	next := *s
	next.now = max(s.now, c.Called)
	next.refusals++
	return true, &next
}

func (s *state) lock(c *call) (bool, any) {
	now, rises := max(s.now, c.called), c.Token > s.token
	if c.mode() > 0 { // a sharer with a higher token may not have returned yet
		rises = c.Token > s.writer || c.joined
	}
	stays := func(h holder) bool { return c.late || c.shares(h.op) }
	for _, h := range s.holders {
		if !stays(h) {
			now = max(now, h.ends)
		}
	}
	if c.limit > 0 && !c.late {
		now = max(now, s.permitFree(c.limit))
	}
	if now > c.Granted || !rises && !c.late {
		return false, nil
	}
	next := &state{now: now, token: s.token, writer: s.writer, refusals: s.refusals}
	if !c.split {
		next.token = max(s.token, c.Token)
	}
	for _, h := range s.holders {
		if stays(h) && (h.op.Limit == 0 || h.ends > now) {
			next.holders = append(next.holders, h)
		}
	}
	next.holders = append(next.holders, holder{op: c.Op, ends: c.ends, refuses: c.refuses})
	if c.mode() == 0 && !c.split {
		next.writer = max(s.writer, c.Token)
	}
	return true, next
}

// permitFree returns the earliest time at which s may have fewer holders than limit.
func (s *state) permitFree(limit int) Instant {
	if len(s.holders) < limit {
		return 0
	}
	var ends []Instant
	for _, h := range s.holders {
		ends = append(ends, h.ends)
	}
	slices.Sort(ends)
	return ends[len(ends)-limit]
}

func (s *state) unlock(c *call) (bool, any) {
	next := &state{
		now: max(s.now, c.UnlockCalled), token: s.token, writer: s.writer, refusals: s.refusals,
	}
	if next.now > c.Unlocked {
		return false, nil
	}
	for _, h := range s.holders {
		if h.op != c.Op {
			next.holders = append(next.holders, h)
		}
	}
	found := len(next.holders) < len(s.holders)
	return found || c.lossy, next
}

func (s *state) equal(o *state) bool {
	if s.now != o.now || s.token != o.token || s.writer != o.writer || s.refusals != o.refusals ||
		len(s.holders) != len(o.holders) {
		return false
	}
	for _, h := range s.holders { // in any order
		if !slices.Contains(o.holders, h) {
			return false
		}
	}
	return true
}

func (o *Op) String() string {
	mode := "writer"
	switch {
	case o.Read:
		mode = "reader"
	case o.Limit > 0:
		mode = "permit of " + strconv.Itoa(o.Limit)
	}
	return mode + " " + strconv.Itoa(o.Process) + "/" + strconv.Itoa(o.Number) +
		", token " + strconv.FormatInt(o.Token, 10)
}

func (c *call) String() string {
	switch {
	case !c.granted():
		return "refused: " + c.Op.String()
	case c.unlocks:
		return "unlock: " + c.Op.String()
	}
	return "lock: " + c.Op.String()
}

func (s *state) String() string {
	var names []string
	for _, h := range s.holders {
		names = append(names, h.op.String())
	}
	return "held by [" + strings.Join(names, "; ") + "], last token " +
		strconv.FormatInt(s.token, 10)
}

// calls returns key's calls as porcupine operations. A locking call takes effect at
// most within before it returns, an unlocking call at most within after it begins.
func (h *History) calls(key int, r refusals, within time.Duration) (calls []porcupine.Operation) {
	limit := h.highestLimit(key)
	for _, o := range h.grantsOf(key) {
		calls = append(calls, h.callsOf(o, r, limit, within)...)
	}
	for rank, o := range r.searched {
		calls = append(calls, porcupine.Operation{
			ClientId: h.clientOf(o), Input: &call{Op: o, rank: rank},
			Call: int64(o.Called), Return: int64(o.Refused),
		})
	}
	return calls
}

func (h *History) clientOf(o *Op) int { return o.Slot*h.Goroutines + o.Goroutine }

// callsOf returns the calls of the granted op o. limit is the highest limit on its key.
func (h *History) callsOf(
	o *Op, r refusals, limit int, within time.Duration,
) (calls []porcupine.Operation) {
	if r.writers[o] { // a refusal may need either end of the hold
		within = anyTime
	}
	lossAt := h.dataLossAt(o)
	lock := &call{
		Op: o, called: max(o.Called, o.Granted.Add(-within)),
		joined: h.joined(o), split: h.splitBrain(o), refuses: r.writers[o],
		ends: min(h.expiry(o), h.mayLapseAt(o), lossAt),
	}
	lock.late = lock.split || h.inheritedLost(o)
	// A reader that lost its lease may unlock for another: RUnlock cannot
	// tell them apart.
	released := o.Released && o.Limit == 0 && !(o.Read && o.Lost != 0)
	if o.UnlockCalled != 0 && !released { // Redis may run the release at any later time
		lock.ends = min(lock.ends, o.UnlockCalled)
	}
	if h.lostItsMajority(o) { // the process releases the rest once it has notified the holder
		lock.ends = min(lock.ends, o.Checked.At)
	}
	if o.Limit > 0 {
		lock.asPermit(limit, lossAt)
	}
	calls = append(calls, porcupine.Operation{
		ClientId: h.clientOf(o), Input: lock, Call: int64(lock.called), Return: int64(o.Granted),
	})
	if released {
		unlock := &call{Op: o, unlocks: true, lossy: lossAt != never}
		calls = append(calls, porcupine.Operation{
			ClientId: h.clientOf(o), Input: unlock,
			Call:   int64(o.UnlockCalled),
			Return: int64(min(o.Unlocked, o.UnlockCalled.Add(within))),
		})
	}
	return calls
}

// asPermit fills in a permit's locking call. Servers may have lost the permit at lossAt.
func (c *call) asPermit(limit int, lossAt Instant) {
	c.limit = limit
	if c.Anonymous { // its requests are unknown
		c.ends = min(c.Checked.At, lossAt)
	}
	// If the permit is still held when the call returns, taking effect earlier
	// allows no additional history. Fixing the time keeps the many orderings of
	// permits from exhausting the search.
	if c.ends >= c.Granted {
		c.called = c.Granted
	}
}

// highestLimit returns the highest limit that any op used for a permit of key.
func (h *History) highestLimit(key int) (limit int) {
	for _, o := range h.Ops {
		if o.Key == key {
			limit = max(limit, o.Limit)
		}
	}
	return limit
}

// searchWindows lists the windows for History.calls, tried in turn. A narrow window
// finds a linearization, if it has one, in far fewer steps. The last is unrestricted.
var searchWindows = []time.Duration{time.Millisecond, 30 * time.Millisecond, time.Second, anyTime}

// anyTime is longer than a run.
const anyTime = 1000 * time.Hour

// maxSteps bounds porcupine's search for one key. Each narrow window gets a
// twentieth of it. A timeout would not work in a synctest bubble, where time
// stands still during the search.
const maxSteps = 2_000_000

// Undecided is the checker name reported when porcupine exhausts maxSteps on a key.
const Undecided = "undecided"

// checkModel finds keys whose calls are not linearizable, searching at most budget steps.
func checkModel(h *History, budget int) []Violation {
	f := &Findings{Checker: "model"}
	undecided := &Findings{Checker: Undecided}
	for key := range h.Keys {
		r := h.refusalsOf(key)
		for _, o := range r.groundless {
			f.Add(key, "%s was refused the lock, which nobody held or awaited", o)
		}
		switch h.linearize(key, r, budget) {
		case porcupine.Ok:
		case porcupine.Unknown:
			undecided.Add(key, "porcupine reached no result in %d steps", budget)
		default:
			f.Add(key, "the calls are not linearizable: see the visualization")
		}
	}
	return slices.Concat(f.Violations, undecided.Violations)
}

// linearize searches for a linearization of key's calls.
func (h *History) linearize(key int, r refusals, budget int) porcupine.CheckResult {
	for _, within := range searchWindows {
		steps := budget / 20
		if within == anyTime {
			steps = budget
		}
		switch {
		case porcupine.CheckOperations(limited(&steps), h.calls(key, r, within)):
			return porcupine.Ok
		case within == anyTime && steps > 0:
			return porcupine.Illegal
		}
	}
	return porcupine.Unknown
}

// limited returns a model that rejects every call once *steps is used up.
func limited(steps *int) porcupine.Model {
	m := model
	m.Step = func(s, in, out any) (bool, any) {
		if *steps--; *steps < 0 {
			return false, nil
		}
		return model.Step(s, in, out)
	}
	return m
}

// drawTimeout bounds Draw's search for a linearization.
const drawTimeout = time.Minute

// Draw writes porcupine's visualization of key to file. Call Safety or All first.
func (h *History) Draw(key int, file string) error {
	calls := h.calls(key, h.refusalsOf(key), anyTime)
	_, info := porcupine.CheckOperationsVerbose(model, calls, drawTimeout)
	info.AddAnnotations(h.annotations())
	return porcupine.VisualizePath(model, info, file)
}

// annotations returns the faults as annotations for the visualization.
func (h *History) annotations() (as []porcupine.Annotation) {
	for _, f := range h.Faults {
		as = append(as, porcupine.Annotation{
			Tag: "faults", Start: int64(f.Start), End: int64(f.End), Description: f.Name,
			Details: fmt.Sprintf("workers %v, key %d", f.Slots, f.Key),
		})
	}
	return as
}
