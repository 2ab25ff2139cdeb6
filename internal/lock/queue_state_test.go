package lock

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/cleanup"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestStateAllInterleavings is a model check of two processes. It explores every
// order in which goroutines lock, unlock and give up, requests and replies
// overtake each other or are lost, and leases expire. Conflicting holders must
// never coexist, and within a process not even after a lease was lost. When no step is
// left, every goroutine must have been served, and nothing may be left in Redis. A failure
// prints the shortest trace to it.
func TestStateAllInterleavings(t *testing.T) {
	// A goroutine is written as its process and w (Lock), r (RLock), W or R (their tries).
	each := []world{{}, {lostSignals: 1}, {lostReplies: 1}, {giveUps: 1}, {expiries: 1}, {deletes: 1},
		{timeouts: 1}, {earlyPolls: 1}, {giveUps: 1, lostSignals: 1}, {expiries: 1, giveUps: 1}}
	for _, w := range each {
		w.retains = true
		each = append(each, w)
	}
	for _, load := range []string{"0w", "0W", "0R", "0r 0w", "0r 0W", "0W 0W"} {
		for _, w := range each {
			w.verify(t, load)
		}
	}
	if t.Failed() { // the larger models could now explode
		return
	}
	for load, faults := range map[string][]world{
		"0w 0w 1w": each, "0r 0w 1r": each, "0r 0r 1w": each,
		"0W 0w 1w": each, "0R 0r 1w": each, "0r 0W 1r": each,
		"0W 0W 1w": {{}, {lostReplies: 1}, {giveUps: 1}}, "0R 0W 1r": {{}, {lostReplies: 1}},
		"0W 0R 0R":    {{}, {lostReplies: 1}},
		"0r 0W 0w":    {{expiries: 1, lostReplies: 1}},
		"0r 0R 0r":    {{expiries: 1, lostReplies: 1}},
		"0r 0r 0w":    {{expiries: 1, deletes: 1}, {deletes: 1, giveUps: 1, retains: true}},
		"0r 0R 0w":    {{expiries: 1}, {deletes: 1, lostReplies: 1}},
		"0w 0w 1w 1W": {{}, {lostReplies: 1}, {retains: true}},
		"0r 0r 1w 1r": {{}}, "0r 0R 0w 1w": {{}},
	} {
		t.Run(load, func(t *testing.T) {
			redistest.SkipUnlessLong(t)
			t.Parallel()
			for _, w := range faults {
				w.verify(t, load)
			}
		})
	}
}

// A subscriber that becomes active signals each read grant, possibly during a
// check. A try must fail only if Redis reports a waiter.
func TestStateChecksAgain(t *testing.T) {
	g := &grant{mode: Read, holders: 1, needsCheck: true}
	s := state{grant: g}
	wants := func(step string, do []action, want actionKind) {
		t.Helper()
		if len(do) != 1 || do[0].kind != want {
			t.Fatalf("%s: got actions %v, want one, %v", step, do, want)
		}
	}
	wants("a reader tries", s.onEnqueue(&waiter{mode: Read, try: true}, nil), doCheck)
	if do := s.onWanted(g, nil); len(do) > 0 {
		t.Fatalf("the subscriber becomes active: got actions %v", do)
	}
	wants("nobody waits", s.onChecked(g, checkNoWaiters, nil), doCheck)
	wants("still nobody waits", s.onChecked(g, checkNoWaiters, nil), doHold)
	g.needsCheck = true
	wants("another tries", s.onEnqueue(&waiter{mode: Read, try: true}, nil), doCheck)
	wants("a writer waits", s.onChecked(g, checkFoundWaiters, nil), doFail)
}

// verify adds the goroutines of load to w, and fails t if any trace ends in a violation.
func (w world) verify(t *testing.T, load string) {
	t.Helper()
	w.addActors(load)
	if trace := w.explore(); trace != nil {
		t.Errorf("this trace ends in a violation (%s, retains=%v):\n  %s",
			load, w.retains, strings.Join(trace, "\n  "))
	}
}

// A world is one state of the model: two state machines, their claims, and a FIFO Redis.
type world struct {
	states   [2]state
	claims   [2]modelClaim
	actors   []actor
	lock     []string // the IDs that hold the lock in Redis
	writes   bool     // it is held for writing
	queue    []queueEntry
	messages []message // in flight; delivered in any order
	ids      int
	retains  bool

	ticks     int    // timer rounds since a goroutine last made progress
	requests  int    // acquire requests since then
	deleted   bool   // the key was deleted in Redis, so two holders are possible
	replyLost bool   // a reply was lost
	violation string // a violated rule, if any

	// How many more faults of each kind may happen.
	lostSignals int
	lostReplies int
	giveUps     int
	expiries    int
	deletes     int
	timeouts    int
	earlyPolls  int
}

// A modelClaim stands for a [claim.Claim]. It is zero if the process has none.
type modelClaim struct {
	id    string
	round int64 // of the last request
}

// An actor is a goroutine.
type actor struct {
	process    int
	waiter     *waiter
	stage      stage
	sawOutcome bool   // while it waited, a request of its process has failed, or has begun and ended
	grantID    string // the ID of its grant
}

type stage int

const (
	notStarted stage = iota
	waiting
	holding
	leaseLost // it holds, but its lease has ended
	failed    // its try has failed
	done
)

type queueEntry struct {
	id    string
	mode  Mode
	round int64 // of the last request
}

// A message is a request, a reply or a notification.
type message struct {
	process int
	id      string
	round   int64      // for an acquire request, and the grant that follows from it
	action  actionKind // for a request and its reply
	mode    Mode
	queues  bool
	kind    kind
	yes     bool  // reply: the lock is granted, or others wait
	lost    bool  // reply: the ID does not hold the lock
	tries   uint8 // a bit for each actor that was trying when the request was sent
}

type kind int

const (
	request kind = iota
	reply
	noReply
	grantSignal
	recallSignal
)

func (w *world) addActors(load string) {
	for word := range strings.FieldsSeq(load) {
		mode, try := Write, word[1] < 'a'
		if strings.ToLower(word[1:]) == "r" {
			mode = Read
		}
		a := actor{process: int(word[0] - '0'), waiter: &waiter{mode: mode, try: try}}
		w.actors = append(w.actors, a)
	}
}

// explore returns the shortest trace to a violation, or nil.
func (w *world) explore() []string {
	type step struct {
		before int
		what   func() string
	}
	worlds, steps := []*world{w}, []step{{-1, nil}}
	seen := map[uint64]bool{w.hash(): true}
	traceTo := func(i int, end string) []string {
		trace := []string{end}
		for ; i > 0; i = steps[i].before {
			trace = append(trace, steps[i].what())
		}
		slices.Reverse(trace)
		return trace
	}
	for i := 0; i < len(worlds); i++ {
		now := worlds[i]
		worlds[i] = nil
		moved := false
		now.steps(func(what func() string, then *world) {
			moved = true
			if name := then.hash(); !seen[name] {
				seen[name] = true
				worlds, steps = append(worlds, then), append(steps, step{i, what})
			}
		})
		if violation := now.check(!moved); violation != "" {
			return traceTo(i, violation)
		}
	}
	return nil
}

// check describes the violated rule, if any. ended says that no step is possible.
func (w *world) check(ended bool) string {
	readers, writers := 0, 0
	for i, a := range w.actors {
		switch {
		case a.stage == holding && a.waiter.mode != Write:
			readers++
		case a.stage == holding:
			writers++
		}
		switch {
		case a.stage == failed && len(w.actors) == 1 && !w.replyLost:
			return "a try failed although nobody else wants the lock"
		case a.stage == waiting && a.waiter.try && !w.awaitsReply(a.process):
			return fmt.Sprintf("goroutine %d waits, although it only tries", i)
		case a.stage < failed && ended:
			return fmt.Sprintf("goroutine %d is stuck", i)
		}
	}
	if violation := cmp.Or(w.violation, w.checkProcesses()); violation != "" {
		return violation
	}
	if w.ticks > 4 {
		return "time passes without progress"
	}
	if !w.deleted && (writers > 1 || writers == 1 && readers > 0) {
		return "conflicting holders"
	}
	if !ended {
		return ""
	}
	for _, s := range w.states {
		if !s.unused() && (s.grant == nil || !w.retains) {
			return "a state machine is still in use"
		}
	}
	if len(w.queue) > 0 || len(w.lock) > 0 && !w.retains {
		return "something is left in Redis"
	}
	return ""
}

// checkProcesses checks the rules that hold within a process, whatever happens to its leases.
func (w *world) checkProcesses() string {
	for i, a := range w.actors {
		for _, b := range w.actors[:i] {
			conflict := a.process == b.process && (a.waiter.mode == Write || b.waiter.mode == Write)
			if conflict && a.isLocked() && b.isLocked() {
				return "conflicting holders in one process"
			}
		}
		s := &w.states[a.process]
		if a.stage != leaseLost || a.waiter.mode != Read {
			continue
		}
		queued := s.claim.exists && s.claim.mode == Write && !s.claim.inFlight
		if queued || s.grant != nil && s.grant.mode == Write {
			return "a writer that waits for a lost reader keeps other processes out"
		}
	}
	return ""
}

// isLocked reports whether a has locked, and not yet unlocked.
func (a actor) isLocked() bool { return a.stage == holding || a.stage == leaseLost }

// awaitsReply reports whether a request or reply of the process is in flight.
func (w *world) awaitsReply(process int) bool {
	return slices.ContainsFunc(w.messages, func(l message) bool {
		return l.process == process && l.kind < grantSignal
	})
}

// steps calls to with each world that may follow.
func (w *world) steps(to func(what func() string, then *world)) {
	moved := false
	step := func(what func() string, f func(w *world)) {
		moved = true
		then := w.clone()
		f(then)
		to(what, then)
	}
	for i, a := range w.actors {
		s := &w.states[a.process]
		switch a.stage {
		case notStarted:
			step(lazyf("goroutine %d locks in process %d", i, a.process), func(w *world) {
				w.actors[i].stage = waiting
				s := &w.states[a.process]
				refused := a.waiter.try && s.refuses(a.waiter.mode)
				w.do(a.process, s.onEnqueue(w.renewWaiter(a.waiter), nil))
				if refused && w.actors[i].stage != failed {
					w.violation = "the fast path refuses a try that might succeed"
				}
			})
		case waiting:
			if w.giveUps > 0 && !a.waiter.try {
				step(lazyf("goroutine %d gives up", i), func(w *world) {
					w.giveUps--
					w.actors[i].stage = done
					w.do(a.process, w.states[a.process].onGiveUp(w.actors[i].waiter, nil))
				})
			}
		case holding, leaseLost:
			for _, finished := range []bool{false, true} {
				if !finished && !w.mayKeepGrant(s) {
					continue
				}
				step(lazyf("goroutine %d unlocks, finished=%v", i, finished), func(w *world) {
					w.actors[i].stage, w.ticks = done, 0
					s := &w.states[a.process]
					g := s.grant
					if a.stage == leaseLost && a.waiter.mode == Read {
						g = s.lostReads[0]
					}
					w.do(a.process, s.onUnlock(g, finished, nil))
				})
			}
		}
	}
	for i, l := range w.messages {
		w.deliver(i, l, step)
	}
	for p, s := range w.states {
		if s.claim.inFlight && w.timeouts > 0 {
			step(lazyf("process %d abandons the request of %s", p, w.claims[p].id), func(w *world) {
				w.timeouts--
				w.replyLost = true
				w.do(p, w.states[p].onAbandoned(nil))
			})
		}
		if s.claim.queued && w.earlyPolls > 0 {
			step(lazyf("the retry timer of process %d fires", p), func(w *world) {
				w.earlyPolls--
				w.poll(p)
			})
		}
	}
	for p := range w.states {
		for _, g := range w.states[p].grants() {
			if !g.finished && w.expiries > 0 {
				step(lazyf("the lease %s of process %d ends", g.remote.ID, p), func(w *world) {
					w.expiries--
					w.lose(p, g.remote.ID)
					w.release(g.remote.ID)
				})
			}
			if w.deletes > 0 && slices.Contains(w.lock, g.remote.ID) {
				step(lazyf("the lock of %s is deleted in Redis", g.remote.ID), func(w *world) {
					w.deletes--
					w.deleted = true
					w.release(g.remote.ID)
				})
			}
		}
	}
	if moved {
		return
	}
	if slices.ContainsFunc(w.states[:], waitsForTimer) {
		step(lazyf("no step is possible, and time passes"), func(w *world) {
			w.ticks++
			for p := range w.states {
				s := &w.states[p]
				w.poll(p)
				if s.checkDelayed {
					w.do(p, s.onCheckDue(nil))
				}
			}
		})
	}
}

// grants returns the current grant, if any.
func (s *state) grants() []*grant {
	if s.grant == nil {
		return nil
	}
	return []*grant{s.grant}
}

// waitsForTimer reports whether s waits for a timer.
func waitsForTimer(s state) bool {
	return s.claim.queued || s.checkDelayed && s.waiters.len > 0
}

// mayKeepGrant reports whether a process may keep its grant after an unlock.
func (w *world) mayKeepGrant(s *state) bool {
	if s.waiters.len > 0 {
		return s.waiters.first.mode != Read
	}
	return w.retains
}

func (w *world) deliver(i int, l message, step func(func() string, func(*world))) {
	if l.kind == grantSignal && w.claims[l.process].id == l.id && w.states[l.process].claim.inFlight {
		return // the reply comes first
	}
	take := func(w *world) { w.messages = slices.Delete(slices.Clone(w.messages), i, i+1) }
	switch l.kind {
	case request:
		step(lazyf("Redis: %v %s", actionNames[l.action], l.id), func(w *world) {
			take(w)
			w.serve(l)
		})
		if w.lostReplies > 0 && l.action != doRelease && l.action != doWithdraw {
			step(lazyf("Redis: %v %s, reply lost", actionNames[l.action], l.id), func(w *world) {
				take(w)
				w.lostReplies--
				w.replyLost = true
				w.serve(l)
				w.messages[len(w.messages)-1].kind = noReply
			})
		}
	default:
		what := lazyf("process %d receives %v for %s: %v", l.process, kindNames[l.kind], l.id, l.yes)
		step(what, func(w *world) {
			take(w)
			w.receive(l)
		})
		if w.lostSignals > 0 && (l.kind == grantSignal || l.kind == recallSignal) {
			step(lazyf("a notification is lost: %v %s", kindNames[l.kind], l.id), func(w *world) {
				take(w)
				w.lostSignals--
			})
		}
	}
}

var actionNames = [...]string{
	doRequest: "acquire", doWithdraw: "withdraw", doRelease: "release", doCheck: "check",
}
var kindNames = [...]string{
	reply: "the reply", noReply: "no reply", grantSignal: "the grant", recallSignal: "a recall",
}

// do performs the actions of a process.
func (w *world) do(process int, actions []action) {
	for _, a := range actions {
		switch a.kind {
		case doHold, doFail:
			w.endCall(process, a)
		case doRequest:
			w.request(process)
		case doWithdraw:
			id := w.claims[process].id
			w.claims[process] = modelClaim{}
			if !w.isInFlight(id) { // otherwise its reply comes first
				w.send(message{process: process, action: doWithdraw, id: id})
			}
		case doCheck:
			tries := w.trying(process)
			w.send(message{process: process, action: doCheck, id: a.grant.remote.ID, tries: tries})
		case doRelease:
			w.send(message{process: process, action: doRelease, id: a.grant.remote.ID})
		}
	}
}

func (w *world) send(m message) { w.messages = append(w.messages, m) }

// endCall performs a doHold or a doFail.
func (w *world) endCall(process int, a action) {
	actor := &w.actors[slices.IndexFunc(w.actors, func(b actor) bool { return b.waiter == a.waiter })]
	w.ticks, w.requests = 0, 0
	if a.kind == doFail {
		actor.stage = failed
		if !actor.sawOutcome && !w.knows(&w.states[process], a.waiter.mode) {
			w.violation = "a try fails because of an older request"
		}
		return
	}
	actor.stage = holding
	actor.grantID = a.grant.remote.ID
	if a.grant.mode == Read && a.grant.wanted {
		w.violation = "a reader is admitted although others wait"
	}
}

// request has the claim of a process send its next request.
func (w *world) request(process int) {
	s, c := &w.states[process], &w.claims[process]
	if c.id == "" {
		w.ids++
		c.id = fmt.Sprint(w.ids)
	}
	s.onRequest()
	c.round++
	w.requests++
	switch {
	case s.releasing > 0 && c.round == 1: // it is not queued yet
		w.violation = "a process requests the lock while releasing it"
	case w.isInFlight(c.id):
		w.violation = "two requests of an ID are in flight"
	case w.requests > 12:
		w.violation = "requests repeat without progress"
	}
	w.send(message{
		process: process, action: doRequest, id: c.id, round: c.round, mode: s.claim.mode,
		queues: s.claim.queued, tries: w.trying(process),
	})
}

// poll repeats the request of a claim that waits in Redis, as its timer does.
func (w *world) poll(process int) {
	if c := w.states[process].claim; c.queued && !c.inFlight {
		w.request(process)
	}
}

// isInFlight reports whether id has an acquire request without a reply.
func (w *world) isInFlight(id string) bool {
	return slices.ContainsFunc(w.messages, func(l message) bool {
		return l.action == doRequest && l.id == id && l.kind < grantSignal
	})
}

// trying returns a bit for each actor of the process whose try has yet to end.
func (w *world) trying(process int) (tries uint8) {
	for i, a := range w.actors {
		if a.process == process && a.stage == waiting && a.waiter.try {
			tries |= 1 << i
		}
	}
	return tries
}

// knows reports whether a process knows that a try fails without asking Redis: a
// goroutine has the lock, or waits for it, and the last request got a reply.
func (w *world) knows(s *state, mode Mode) bool {
	return s.grant.excludes(mode) || !s.lastFailed && s.waiters.len > s.tries ||
		len(s.lostReads) > 0 && (mode == Write || s.firstHas(Write))
}

// receive delivers a reply or notification to its process.
func (w *world) receive(l message) {
	s := &w.states[l.process]
	for i, a := range w.actors {
		w.actors[i].sawOutcome = a.sawOutcome || l.tries&(1<<i) != 0 ||
			a.stage == waiting && a.process == l.process && l.kind == noReply
	}
	mine := w.claims[l.process].id == l.id
	g := &grant{}
	if s.grant != nil && s.grant.remote.ID == l.id {
		g = s.grant
	}
	var do []action
	switch {
	case l.kind == recallSignal:
		do = s.onWanted(g, nil)
	case l.kind == grantSignal && mine && l.round == w.claims[l.process].round, // for the last request
		l.action == doRequest && l.kind == reply && l.yes && mine:
		if s.grant != nil { // an older one, whose lease has ended
			w.markLost(l.process, s.grant.remote.ID)
		}
		w.claims[l.process] = modelClaim{}
		do = s.onGranted(&grant{mode: s.claim.mode, remote: cleanup.RemoteID{ID: l.id}}, nil)
	case l.action == doRequest && mine && l.kind == noReply:
		do = s.onTransientError(nil)
	case l.action == doRequest && mine && l.kind != grantSignal:
		do = s.onRefused(nil)
	case l.action == doRequest: // it was abandoned
		w.send(message{process: l.process, action: doWithdraw, id: l.id})
	case l.action == doRelease:
		do = s.onReleased(nil)
	case l.action == doCheck && l.lost:
		w.lose(l.process, g.remote.ID)
		do = s.onChecked(g, checkNoWaiters, nil)
	case l.action == doCheck && l.kind == reply && l.yes:
		do = s.onChecked(g, checkFoundWaiters, nil)
	case l.action == doCheck && l.kind == reply:
		do = s.onChecked(g, checkNoWaiters, nil)
	case l.action == doCheck:
		do = s.onChecked(g, checkUnknown, nil)
	}
	// A claim sets its timer only after a request that queues.
	if l.action == doRequest && mine && s.claim.queued && !s.claim.inFlight && !l.queues {
		w.violation = "a claim waits in a queue that it never joined"
	}
	w.do(l.process, do)
}

// lose ends a lease in its process.
func (w *world) lose(process int, id string) {
	for _, g := range w.states[process].grants() {
		if g.remote.ID == id {
			w.markLost(process, id)
			w.do(process, w.states[process].onLeaseLost(g, nil))
			return
		}
	}
}

func (w *world) markLost(process int, id string) {
	for i, a := range w.actors {
		if a.process == process && a.stage == holding && a.grantID == id {
			w.actors[i].stage = leaseLost
		}
	}
}

// The model of Redis.

// serve runs a request, and sends the reply.
func (w *world) serve(l message) {
	holds := slices.Contains(w.lock, l.id)
	switch l.action {
	case doRequest:
		l.yes = holds || w.acquire(l)
	case doCheck:
		l.yes, l.lost = len(w.queue) > 0, !holds
	case doRelease, doWithdraw:
		w.release(l.id)
		if l.action == doWithdraw {
			return
		}
	}
	l.kind = reply
	w.messages = append(w.messages, l)
}

func (w *world) acquire(l message) bool {
	if len(w.queue) == 0 && (len(w.lock) == 0 || l.mode != Write && !w.writes) {
		w.lock, w.writes = append(slices.Clone(w.lock), l.id), l.mode == Write
		return true
	}
	if l.queues {
		w.queue = slices.Clone(w.queue)
		i := slices.IndexFunc(w.queue, func(e queueEntry) bool { return e.id == l.id })
		if i < 0 {
			i, w.queue = len(w.queue), append(w.queue, queueEntry{})
		}
		w.queue[i] = queueEntry{l.id, l.mode, l.round}
	}
	if !l.queues || w.queue[0].id == l.id { // a try, or the first waiter, recalls the lock
		for _, id := range w.lock {
			if !w.writes || w.retains {
				w.notify(queueEntry{id: id}, recallSignal)
			}
		}
	}
	return false
}

func (w *world) release(id string) {
	w.lock = slices.DeleteFunc(slices.Clone(w.lock), func(held string) bool { return held == id })
	w.queue = slices.DeleteFunc(slices.Clone(w.queue), func(e queueEntry) bool {
		return e.id == id
	})
	for len(w.queue) > 0 {
		first := w.queue[0]
		if len(w.lock) > 0 && (w.writes || first.mode == Write) {
			return
		}
		w.queue = w.queue[1:]
		w.lock, w.writes = append(w.lock, first.id), first.mode == Write
		w.notify(first, grantSignal)
	}
}

func (w *world) notify(e queueEntry, what kind) {
	id := e.id
	for p, s := range w.states {
		if w.claims[p].id == id || s.grant != nil && s.grant.remote.ID == id {
			w.messages = append(w.messages, message{process: p, id: id, round: e.round, kind: what})
			return
		}
	}
}

// cloneGrant copies the fields of g that the model uses. Its lease must not be copied.
func cloneGrant(g *grant) *grant {
	return &grant{
		mode: g.mode, holders: g.holders, finished: g.finished, wanted: g.wanted,
		needsCheck: g.needsCheck, remote: g.remote,
	}
}

// clone returns a copy of w that shares no mutable state.
func (w *world) clone() *world {
	c := *w
	c.actors, c.messages = slices.Clone(w.actors), slices.Clone(w.messages)
	for i := range c.states {
		s := &c.states[i]
		s.waiters = waiterList{}
		for old := range w.states[i].waiters.from(0) {
			s.waiters.push(c.renewWaiter(old))
		}
		if s.grant != nil {
			s.grant = cloneGrant(s.grant)
		}
		s.lostReads = slices.Clone(s.lostReads)
		for i, g := range s.lostReads {
			s.lostReads[i] = cloneGrant(g)
		}
	}
	return &c
}

// renewWaiter replaces an actor's waiter by an unlinked copy, and returns that.
func (w *world) renewWaiter(old *waiter) *waiter {
	a := &w.actors[slices.IndexFunc(w.actors, func(a actor) bool { return a.waiter == old })]
	a.waiter = &waiter{mode: old.mode, try: old.try, sentBefore: old.sentBefore}
	return a.waiter
}

// roundsAhead returns how many rounds the claim of id is ahead of round.
func (w *world) roundsAhead(id string, round int64) int {
	for _, c := range w.claims {
		if c.id == id {
			return int(c.round - round)
		}
	}
	return 0
}

// hash is equal for worlds that differ only in their IDs and the order of messages.
func (w *world) hash() uint64 {
	var b []byte
	names := []string{""}
	put := func(n ...int) {
		for _, n := range n {
			b = append(b, byte(n))
		}
	}
	flags := func(flags ...bool) {
		n := 0
		for i, f := range flags {
			if f {
				n |= 1 << i
			}
		}
		put(n)
	}
	number := func(id string) int {
		n := slices.Index(names, id)
		if n < 0 {
			n = len(names)
			names = append(names, id)
		}
		return n
	}
	for i := range w.states {
		s := &w.states[i]
		flags(s.checking, s.checkDelayed, s.lastFailed, s.grant != nil, s.claim.exists)
		put(int(s.releasing), len(s.lostReads), s.waiters.len)
		for _, g := range s.lostReads {
			put(number(g.remote.ID), g.holders)
		}
		for l := range s.waiters.from(0) {
			put(slices.IndexFunc(w.actors, func(a actor) bool { return a.waiter == l }))
			flags(l.try && s.claim.exists && l.predates(s.claim.request),
				l.try && s.checking && l.predates(s.checkNumber))
		}
		if g := s.grant; g != nil {
			put(number(g.remote.ID), int(g.mode), g.holders)
			flags(g.finished, g.wanted, g.needsCheck)
		}
		if c := s.claim; c.exists {
			put(number(w.claims[i].id), int(c.mode))
			flags(c.inFlight, c.queued)
		}
	}
	for _, a := range w.actors {
		put(int(a.stage))
		flags(a.sawOutcome && a.waiter.try && a.stage == waiting)
	}
	put(len(w.lock), len(w.queue))
	flags(w.writes, w.deleted, w.replyLost, w.violation != "")
	for _, id := range w.lock {
		put(number(id))
	}
	for _, e := range w.queue {
		put(number(e.id), int(e.mode), w.roundsAhead(e.id, e.round))
	}
	encoded := make([]string, len(w.messages))
	for i, l := range w.messages {
		n := number(l.id)
		at := len(b)
		put(l.process, n, int(l.action), int(l.mode), int(l.kind), w.roundsAhead(l.id, l.round))
		flags(l.queues, l.yes, l.lost)
		put(int(l.tries & w.trying(l.process)))
		encoded[i] = string(b[at:])
		b = b[:at]
	}
	slices.Sort(encoded)
	put(w.lostSignals, w.lostReplies, w.giveUps, w.expiries, w.deletes)
	put(w.timeouts, w.earlyPolls, w.ticks, w.requests)
	return maphash.Bytes(seed, append(b, strings.Join(encoded, "")...))
}

var seed = maphash.MakeSeed()

// lazyf is a lazy fmt.Sprintf.
func lazyf(format string, args ...any) func() string {
	return func() string { return fmt.Sprintf(format, args...) }
}
