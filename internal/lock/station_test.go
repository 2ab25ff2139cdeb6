package lock

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestStationInAllOrders takes the stations of two processes through all orders of
// events: goroutines come, unlock and give up, requests and answers overtake each other,
// messages and answers are lost, and leases end. At no time may two goroutines
// hold what excludes the other. When nothing moves any more, each goroutine must have been served,
// and nothing may be left in Redis. The test tells the shortest story that ends otherwise.
func TestStationInAllOrders(t *testing.T) {
	redistest.SkipIfShort(t)
	// A goroutine is its process, and w: it writes, r: reads, W or R: tries to.
	each := []world{{}, {deaf: 1}, {mute: 1}, {leaves: 1}, {ends: 1}, {wipes: 1}, {slow: 1}, {rings: 1},
		{leaves: 1, deaf: 1}, {ends: 1, leaves: 1}}
	for _, w := range each {
		w.retains = true
		each = append(each, w)
	}
	for _, load := range []string{"0w", "0W", "0R"} {
		for _, w := range each {
			w.mayFail(t, load)
		}
	}
	if t.Failed() { // the others may have very many stories now
		return
	}
	for load, faults := range map[string][]world{
		"0w 0w 1w": each, "0r 0w 1r": each, "0r 0r 1w": each,
		"0W 0w 1w": each, "0R 0r 1w": each, "0r 0W 1r": each,
		"0W 0W 1w": {{}, {mute: 1}}, "0R 0W 1r": {{}, {mute: 1}}, "0W 0R 0R": {{}, {mute: 1}},
		"0r 0W 0w":    {{ends: 1, mute: 1}},
		"0w 0w 1w 1W": {{}, {mute: 1}, {retains: true}}, "0r 0r 1w 1r": {{}}, "0r 0R 0w 1w": {{}},
	} {
		t.Run(load, func(t *testing.T) {
			t.Parallel()
			for _, w := range faults {
				w.mayFail(t, load)
			}
		})
	}
}

// A mailbox that opens tells each reader that others may want the lock. That may come
// during a look. A try fails only if Redis says that somebody waits.
func TestStationLooksAgain(t *testing.T) {
	g := &grant{mode: Read, holders: 1, unsure: true}
	s := station{grant: g}
	wants := func(step string, do []order, task task) {
		t.Helper()
		if len(do) != 1 || do[0].task != task {
			t.Fatalf("%s: %v is to be done, want one order, %v", step, do, task)
		}
	}
	wants("a reader tries", s.enter(&waiter{mode: Read, try: true}, nil), look)
	if do := s.want(g, nil); len(do) > 0 {
		t.Fatalf("the mailbox opens: %v is to be done", do)
	}
	wants("nobody waits", s.saw(g, true, false, nil), look)
	wants("nobody waits still", s.saw(g, true, false, nil), hold)
	g.unsure = true
	wants("another tries", s.enter(&waiter{mode: Read, try: true}, nil), look)
	wants("a writer waits", s.saw(g, true, true, nil), fail)
}

// mayFail lets the goroutines of load into w, and fails t if there is a story that ends badly.
func (w world) mayFail(t *testing.T, load string) {
	t.Helper()
	w.people(load)
	if story := w.explore(); story != nil {
		t.Errorf("after this a fault shows (%s, retains=%v):\n  %s", load, w.retains, strings.Join(story, "\n  "))
	}
}

// A world is two processes with a station each, and a Redis that serves first come,
// first served. What may still go wrong in it is counted down.
type world struct {
	stations [2]station
	actors   []actor
	lock     []string // the IDs that hold it in Redis
	writes   bool     // the one that does writes
	queue    []place
	mail     []letter // under way, in any order
	ids      int
	retains  bool

	ticks   int    // how often time went by since a goroutine last got on
	asks    int    // how many requests there were for the lock since then
	deleted bool   // a lock was deleted in Redis: two may hold now
	unheard bool   // an answer was lost
	wrong   string // what a process did that it must not do; empty: nothing

	deaf   int // messages that may be lost
	mute   int // answers that may be lost
	leaves int // goroutines that may give up
	ends   int // leases that may end
	wipes  int // locks that may be deleted in Redis
	slow   int // requests that may be abandoned
	rings  int // timers of claims that may ring at any time
}

type actor struct {
	process int
	waiter  *waiter
	state   stage
	told    bool   // its process has heard what came of a request since it came
	under   string // the ID by which it holds, or held
}

type stage int

const (
	away stage = iota
	waiting
	holding
	bereft // its lease has ended
	failed // to get the lock by a try
	done
)

type place struct {
	id    string
	mode  Mode
	round int64 // of the last request
}

// A letter is a request, its answer, or a message of Redis.
type letter struct {
	process int
	about   string // the ID
	round   int64  // of a request for the lock, and of the grant that follows from it
	task    task   // of a request
	mode    Mode
	queues  bool
	kind    kind
	yes     bool // the answer: granted, or others wait
	lost    bool // the answer: the ID does not hold the lock
}

type kind int

const (
	request kind = iota
	answer
	silent // the request was not answered
	grants // a message: the ID has the lock
	wants  // a message: others want the lock
)

func (w *world) people(load string) {
	for _, word := range strings.Fields(load) {
		mode, try := Write, word[1] < 'a'
		if strings.ToLower(word[1:]) == "r" {
			mode = Read
		}
		w.actors = append(w.actors, actor{process: int(word[0] - '0'), waiter: &waiter{mode: mode, try: try}})
	}
}

// explore returns the shortest story that leads to a fault, or nil.
func (w *world) explore() []string {
	type page struct {
		before int
		what   func() string
	}
	worlds, pages := []*world{w}, []page{{-1, nil}}
	seen := map[uint64]bool{w.name(): true}
	tell := func(i int, end string) []string {
		story := []string{end}
		for ; i > 0; i = pages[i].before {
			story = append(story, pages[i].what())
		}
		slices.Reverse(story)
		return story
	}
	for i := 0; i < len(worlds); i++ {
		now := worlds[i]
		worlds[i] = nil
		moved := false
		now.steps(func(what func() string, then *world) {
			moved = true
			if name := then.name(); !seen[name] {
				seen[name] = true
				worlds, pages = append(worlds, then), append(pages, page{i, what})
			}
		})
		if fault := now.fault(!moved); fault != "" {
			return tell(i, fault)
		}
	}
	return nil
}

// fault says what is wrong, if anything is. ended: nothing moves any more.
func (w *world) fault(ended bool) string {
	readers, writers := 0, 0
	for i, a := range w.actors {
		switch {
		case a.state == holding && a.waiter.mode != Write:
			readers++
		case a.state == holding:
			writers++
		}
		switch {
		case a.state == failed && len(w.actors) == 1 && !w.unheard:
			return "a try failed although nobody else wants the lock"
		case a.state == waiting && a.waiter.try && !w.answers(a.process):
			return fmt.Sprintf("goroutine %d waits, although it only tries", i)
		case a.state < failed && ended:
			return fmt.Sprintf("goroutine %d is stuck", i)
		}
	}
	if w.wrong != "" {
		return w.wrong
	}
	if w.ticks > 4 {
		return "time goes by, and nobody gets on"
	}
	if !w.deleted && (writers > 1 || writers == 1 && readers > 0) {
		return "two hold what excludes the other"
	}
	if !ended {
		return ""
	}
	for _, s := range w.stations {
		if !s.atRest() && (s.grant == nil || !w.retains) {
			return "a station is not at rest"
		}
	}
	if len(w.queue) > 0 || len(w.lock) > 0 && !w.retains {
		return "something is left in Redis"
	}
	return ""
}

// answers reports whether an answer to a process is under way.
func (w *world) answers(process int) bool {
	return slices.ContainsFunc(w.mail, func(l letter) bool { return l.process == process && l.kind < grants })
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
		s := &w.stations[a.process]
		switch a.state {
		case away:
			step(text("goroutine %d comes to process %d", i, a.process), func(w *world) {
				w.actors[i].state = waiting
				w.do(a.process, w.stations[a.process].enter(a.waiter, nil))
			})
		case waiting:
			if w.leaves > 0 && !a.waiter.try {
				step(text("goroutine %d gives up", i), func(w *world) {
					w.leaves--
					w.actors[i].state = done
					w.do(a.process, w.stations[a.process].leave(a.waiter, nil))
				})
			}
		case holding, bereft:
			for _, spent := range []bool{false, true} {
				if !spent && !w.mayGoOn(s) {
					continue
				}
				step(text("goroutine %d unlocks, spent=%v", i, spent), func(w *world) {
					w.actors[i].state, w.ticks = done, 0
					s := &w.stations[a.process]
					g := s.grant
					if a.state == bereft && a.waiter.mode == Read {
						g = s.lost[0]
					}
					w.do(a.process, s.unlock(g, spent, nil))
				})
			}
		}
	}
	for i, l := range w.mail {
		w.deliver(i, l, step)
	}
	for p := range w.stations {
		if c := w.stations[p].claim; c != nil && c.asking && w.slow > 0 {
			step(text("process %d waits for the answer to %s no longer", p, c.id), func(w *world) {
				w.slow--
				w.unheard = true
				w.do(p, w.stations[p].abandon(w.stations[p].claim, nil))
			})
		}
	}
	for p := range w.stations {
		if c := w.stations[p].claim; c != nil && c.queues && w.rings > 0 {
			step(text("it is time for process %d to ask again", p), func(w *world) {
				w.rings--
				w.do(p, w.stations[p].again(w.stations[p].claim, nil))
			})
		}
	}
	for p := range w.stations {
		for _, g := range w.stations[p].grants() {
			if !g.spent && w.ends > 0 {
				step(text("the lease %s of process %d ends", g.id, p), func(w *world) {
					w.ends--
					w.lose(p, g.id)
					w.release(g.id)
				})
			}
			if w.wipes > 0 && slices.Contains(w.lock, g.id) {
				step(text("the lock of %s is deleted in Redis", g.id), func(w *world) {
					w.wipes--
					w.deleted = true
					w.release(g.id)
				})
			}
		}
	}
	if moved {
		return
	}
	if slices.ContainsFunc(w.stations[:], sleeps) {
		step(text("nothing moves, and time goes by"), func(w *world) {
			w.ticks++
			for p := range w.stations {
				s := &w.stations[p]
				if s.claim != nil {
					w.do(p, s.again(s.claim, nil))
				}
				if s.looked {
					w.do(p, s.lookAgain(nil))
				}
			}
		})
	}
}

// grants returns those whose leases have not ended.
func (s *station) grants() []*grant {
	if s.grant == nil {
		return nil
	}
	return []*grant{s.grant}
}

// sleeps reports whether a timer is to wake s.
func sleeps(s station) bool { return s.claim != nil && s.claim.queues || s.looked && len(s.line) > 0 }

// mayGoOn reports whether a process may go on with a grant after an unlock.
func (w *world) mayGoOn(s *station) bool {
	if len(s.line) > 0 {
		return s.line[0].mode != Read
	}
	return w.retains
}

func (w *world) deliver(i int, l letter, step func(func() string, func(*world))) {
	if c := w.stations[l.process].claim; l.kind == grants && c != nil && c.id == l.about && c.asking {
		return // the answer comes first
	}
	take := func(w *world) { w.mail = slices.Delete(slices.Clone(w.mail), i, i+1) }
	switch l.kind {
	case request:
		step(text("Redis: %v %s", requests[l.task], l.about), func(w *world) {
			take(w)
			w.serve(l)
		})
		if w.mute > 0 && l.task != free && l.task != withdraw {
			step(text("Redis: %v %s, and the answer is lost", requests[l.task], l.about), func(w *world) {
				take(w)
				w.mute--
				w.unheard = true
				w.serve(l)
				w.mail[len(w.mail)-1].kind = silent
			})
		}
	default:
		step(text("process %d hears %v of %s: %v", l.process, kinds[l.kind], l.about, l.yes), func(w *world) {
			take(w)
			w.hear(l)
		})
		if w.deaf > 0 && (l.kind == grants || l.kind == wants) {
			step(text("a message is lost: %v %s", kinds[l.kind], l.about), func(w *world) {
				take(w)
				w.deaf--
			})
		}
	}
}

var requests = [...]string{ask: "ask", withdraw: "withdraw", free: "free", look: "look"}
var kinds = [...]string{answer: "the answer", silent: "no answer", grants: "the grant", wants: "others"}

// do carries orders out.
func (w *world) do(process int, orders []order) {
	for _, o := range orders {
		l := letter{process: process, task: o.task}
		switch o.task {
		case hold, fail:
			i := slices.IndexFunc(w.actors, func(a actor) bool { return a.waiter == o.to })
			w.actors[i].state = holding
			if o.task == hold {
				w.actors[i].under = o.grant.id
			}
			if o.task == fail {
				w.actors[i].state = failed
				if s := &w.stations[process]; !w.actors[i].told && !w.knows(s, o.to.mode) {
					w.wrong = "a try fails by what came of an older request"
				}
			} else if o.grant.mode == Read && o.grant.wanted {
				w.wrong = "a reader comes in although others wait"
			}
			w.ticks, w.asks = 0, 0
			continue
		case ask:
			if o.claim.id == "" {
				w.ids++
				o.claim.id = fmt.Sprint(w.ids)
			}
			o.claim.round++
			w.asks++
			underWay := func(l letter) bool {
				return l.task == ask && l.about == o.claim.id && l.kind < grants
			}
			switch {
			case w.stations[process].freeing > 0 && o.claim.round == 1: // it has no place in the queue yet
				w.wrong = "a process asks for the lock that it gives back"
			case slices.ContainsFunc(w.mail, underWay):
				w.wrong = "two requests of an ID are under way"
			case w.asks > 12:
				w.wrong = "processes ask again and again, and nobody gets on"
			}
			l.about, l.mode, l.queues, l.round = o.claim.id, o.claim.mode, o.claim.queues, o.claim.round
		case withdraw:
			l.about = o.claim.id
		default:
			l.about = o.grant.id
		}
		w.mail = append(w.mail, l)
	}
}

// knows reports whether a process knows that a try fails without asking Redis: a
// goroutine has the lock, or waits for it, and the last request was answered.
func (w *world) knows(s *station, mode Mode) bool {
	waits := func(w *waiter) bool { return !w.try }
	return s.grant != nil && s.grant.holders > 0 && !s.blind || s.grant.excludes(mode) ||
		!s.blind && slices.ContainsFunc(s.line, waits)
}

// hear has a process take in a letter.
func (w *world) hear(l letter) {
	s := &w.stations[l.process]
	for i, a := range w.actors {
		w.actors[i].told = a.told || a.state == waiting && a.process == l.process && l.kind < grants
	}
	mine := s.claim != nil && s.claim.id == l.about
	g := &grant{}
	if s.grant != nil && s.grant.id == l.about {
		g = s.grant
	}
	var do []order
	switch {
	case l.kind == wants:
		do = s.want(g, nil)
	case l.kind == grants && mine && l.round == s.claim.round, // and no later request is under way
		l.task == ask && l.kind == answer && l.yes && mine:
		if s.grant != nil { // an older one, whose lease has ended
			w.bereave(l.process, s.grant.id)
		}
		do = s.granted(&grant{mode: s.claim.mode, tenure: tenure{identity: identity{id: l.about}}}, nil)
	case l.task == ask && mine && l.kind == silent:
		do = s.unanswered(s.claim, nil)
	case l.task == ask && mine && l.kind != grants:
		do = s.refused(s.claim, nil)
	case l.task == ask: // of a claim that was abandoned
		do = []order{{task: withdraw, claim: &claim{talk: talk{identity: identity{id: l.about}}}}}
	case l.task == free:
		do = s.freed(nil)
	case l.task == look && l.lost:
		w.lose(l.process, g.id)
		do = s.saw(g, true, false, nil)
	case l.task == look:
		do = s.saw(g, l.kind == answer, l.yes, nil)
	}
	// After an answer, the Lock resumes the subscription of a claim that polls. Only a request
	// that queues creates one.
	if l.task == ask && mine && s.claim != nil && s.polls(s.claim) && !l.queues {
		w.wrong = "a claim polls that has never joined the queue"
	}
	w.do(l.process, do)
}

// lose has a process take in that a lease has ended.
func (w *world) lose(process int, id string) {
	for _, g := range w.stations[process].grants() {
		if g.id == id {
			w.bereave(process, id)
			w.do(process, w.stations[process].lose(g, nil))
			return
		}
	}
}

func (w *world) bereave(process int, id string) {
	for i, a := range w.actors {
		if a.process == process && a.state == holding && a.under == id {
			w.actors[i].state = bereft
		}
	}
}

// Redis.

// serve carries a request out, and sends the answer.
func (w *world) serve(l letter) {
	holds := slices.Contains(w.lock, l.about)
	switch l.task {
	case ask:
		l.yes = holds || w.acquire(l)
	case look:
		l.yes, l.lost = len(w.queue) > 0, !holds
	case free, withdraw:
		w.release(l.about)
		if l.task == withdraw {
			return
		}
	}
	l.kind = answer
	w.mail = append(w.mail, l)
}

func (w *world) acquire(l letter) bool {
	if len(w.queue) == 0 && (len(w.lock) == 0 || l.mode != Write && !w.writes) {
		w.lock, w.writes = append(slices.Clone(w.lock), l.about), l.mode == Write
		return true
	}
	if l.queues {
		w.queue = slices.Clone(w.queue)
		i := slices.IndexFunc(w.queue, func(e place) bool { return e.id == l.about })
		if i < 0 {
			i, w.queue = len(w.queue), append(w.queue, place{})
		}
		w.queue[i] = place{l.about, l.mode, l.round}
	}
	if !l.queues || w.queue[0].id == l.about { // the first in the queue tells those who hold the lock
		for _, id := range w.lock {
			if !w.writes || w.retains {
				w.tell(place{id: id}, wants)
			}
		}
	}
	return false
}

func (w *world) release(id string) {
	w.lock = slices.DeleteFunc(slices.Clone(w.lock), func(held string) bool { return held == id })
	w.queue = slices.DeleteFunc(slices.Clone(w.queue), func(e place) bool { return e.id == id })
	for len(w.queue) > 0 {
		first := w.queue[0]
		if len(w.lock) > 0 && (w.writes || first.mode == Write) {
			return
		}
		w.queue = w.queue[1:]
		w.lock, w.writes = append(w.lock, first.id), first.mode == Write
		w.tell(first, grants)
	}
}

func (w *world) tell(e place, what kind) {
	id := e.id
	for p, s := range w.stations {
		if s.claim != nil && s.claim.id == id || s.grant != nil && s.grant.id == id {
			w.mail = append(w.mail, letter{process: p, about: id, round: e.round, kind: what})
			return
		}
	}
}

// cloneGrant copies what the station and this test use of g. Its lease must not be copied.
func cloneGrant(g *grant) *grant {
	return &grant{g.mode, g.holders, g.spent, g.wanted, g.unsure, tenure{identity: g.identity}}
}

// clone returns a copy of w that shares nothing which changes.
func (w *world) clone() *world {
	c := *w
	c.actors, c.mail = slices.Clone(w.actors), slices.Clone(w.mail)
	for i := range c.stations {
		s := &c.stations[i]
		s.line = slices.Clone(s.line)
		if s.grant != nil {
			s.grant = cloneGrant(s.grant)
		}
		s.lost = slices.Clone(s.lost)
		for i, g := range s.lost {
			s.lost[i] = cloneGrant(g)
		}
		if s.claim != nil {
			k := *s.claim
			s.claim = &k
		}
	}
	return &c
}

// late returns how many rounds the claim of id is further on.
func (w *world) late(id string, round int64) int {
	for _, s := range w.stations {
		if s.claim != nil && s.claim.id == id {
			return int(s.claim.round - round)
		}
	}
	return 0
}

// name returns the same for worlds that are alike but for the names of IDs, and the order
// of the letters.
func (w *world) name() uint64 {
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
	for i := range w.stations {
		s := &w.stations[i]
		flags(s.looking, s.looked, s.blind, s.grant != nil, s.claim != nil)
		put(s.freeing, len(s.lost), len(s.line))
		for _, g := range s.lost {
			put(number(g.id), g.holders)
		}
		for _, l := range s.line {
			put(slices.IndexFunc(w.actors, func(a actor) bool { return a.waiter == l }))
		}
		if g := s.grant; g != nil {
			put(number(g.id), int(g.mode), g.holders)
			flags(g.spent, g.wanted, g.unsure)
		}
		if c := s.claim; c != nil {
			put(number(c.id), int(c.mode))
			flags(c.asking, c.queues)
		}
	}
	for _, a := range w.actors {
		put(int(a.state))
		flags(a.told && a.waiter.try && a.state == waiting)
	}
	put(len(w.lock), len(w.queue))
	flags(w.writes, w.deleted, w.unheard, w.wrong != "")
	for _, id := range w.lock {
		put(number(id))
	}
	for _, e := range w.queue {
		put(number(e.id), int(e.mode), w.late(e.id, e.round))
	}
	letters := make([]string, len(w.mail))
	for i, l := range w.mail {
		n := number(l.about)
		at := len(b)
		put(l.process, n, int(l.task), int(l.mode), int(l.kind), w.late(l.about, l.round))
		flags(l.queues, l.yes, l.lost)
		letters[i] = string(b[at:])
		b = b[:at]
	}
	slices.Sort(letters)
	put(w.deaf, w.mute, w.leaves, w.ends, w.wipes, w.slow, w.rings, w.ticks, w.asks)
	return maphash.Bytes(seed, append(b, strings.Join(letters, "")...))
}

var seed = maphash.MakeSeed()

// text returns what formats a text if somebody wants to read it.
func text(format string, args ...any) func() string {
	return func() string { return fmt.Sprintf(format, args...) }
}
