package lock

import "slices"

// A station is what this process has of one lock, and the goroutines that wait
// for it here. The idea is that of cluster file systems: the process has the
// lock at most once, and its goroutines hold it in turn, or read together.
//
// The station is pure: it knows no Redis, no clock and no goroutine. An event
// is a method that notes one fact and then calls settle, which has all the
// rules. The result says what is to be done. TestStationInAllOrders takes the
// station through all orders of events.
//
// Its zero value is the station of a lock that nobody wants. It is not safe for
// concurrent use.
type station struct {
	line  []*waiter // the goroutines that wait, in the order in which they came
	tries int       // how many of them do not wait for other holders
	grant *grant    // what Redis has granted to this process; nil: nothing
	claim *claim    // this process's request for the lock; nil: none

	lost    []*grant // each ended while goroutines shared the lock under it, and some still do
	freeing int      // grants that go back to Redis, which has not answered yet
	looking bool     // Redis was asked whether others wait, and has not answered yet
	looked  bool     // it has answered that others do. The next look comes later
	blind   bool     // the last request was not answered: a try has to ask anew
}

// A waiter is one goroutine that wants the lock.
type waiter struct {
	mode Mode
	try  bool // it does not wait for other holders
	call      // the station does not look at that
}

// A grant is what Redis has granted to this process.
type grant struct {
	mode    Mode
	holders int  // the goroutines that hold the lock: one that writes, or some that read
	spent   bool // it goes back when nobody holds under it any more
	wanted  bool // others want the lock
	unsure  bool // others may want it: a reader that comes has to look
	tenure       // the station does not look at that
}

// A claim is the request of this process for the lock. It belongs to no
// goroutine: if one leaves, the claim goes on for the next.
type claim struct {
	mode   Mode
	asking bool // Redis has not answered yet
	queues bool // it stands in the queue in Redis, or may
	talk        // the station does not look at that
}

// An order is what is to be done.
type order struct {
	task  task
	to    *waiter // of hold and fail
	grant *grant  // of hold, free and look
	claim *claim  // of ask and withdraw
}

type task int

const (
	hold     task = iota + 1 // the goroutine holds under the grant
	fail                     // the try of the goroutine fails
	ask                      // the claim asks Redis for the lock
	withdraw                 // the claim leaves the queue in Redis
	free                     // the grant goes back to Redis
	look                     // the grant is renewed, which says whether others wait
)

// covers reports whether one more goroutine may hold the lock for mode under g.
func (g *grant) covers(mode Mode) bool {
	switch {
	case g == nil || g.mode != mode || g.spent:
		return false
	case mode != Read:
		return g.holders == 0
	}
	return !g.wanted && !g.unsure
}

// excludes reports whether goroutines hold under g beside which none can hold for
// mode.
func (g *grant) excludes(mode Mode) bool {
	return g != nil && g.holders > 0 && (g.mode != Read || mode != Read)
}

// settle brings the station to rest, and appends to do what is to be done.
func (s *station) settle(do []order) []order {
	// 1. The first in line holds the lock, as long as the grant covers it.
	for len(s.line) > 0 && s.grant.covers(s.line[0].mode) {
		do = append(do, order{task: hold, to: s.line[0], grant: s.grant})
		s.grant.holders++
		s.leaveLine(0)
	}
	// 2. A grant that nobody uses goes back, if anybody else wants the lock.
	if g := s.grant; g != nil && g.holders == 0 && (g.spent || g.wanted || len(s.line) > 0) {
		s.grant = nil
		do = s.sendBack(g, do)
	}
	// 3. The process asks for what the first in line needs, and for nothing
	// else.
	if c := s.claim; c != nil && !c.asking && !s.needs(c.mode) {
		s.claim = nil
		do = append(do, order{task: withdraw, claim: c})
	}
	do = s.askForFirst(do)
	// 4. A try fails, unless an answer is under way. It fails by that answer: what
	// came of an earlier request is another goroutine's.
	if failed := s.failTries(s.taken, do); len(failed) > len(do) {
		return s.settle(failed)
	}
	return do
}

// failTries fails the tries for which hopeless reports true.
func (s *station) failTries(hopeless func(w *waiter) bool, do []order) []order {
	if s.tries == 0 {
		return do
	}
	s.line = slices.DeleteFunc(s.line, func(w *waiter) bool {
		fails := w.try && hopeless(w)
		if fails {
			s.tries--
			do = append(do, order{task: fail, to: w})
		}
		return fails
	})
	return do
}

// taken reports whether it is known that w cannot have the lock at once.
func (s *station) taken(w *waiter) bool {
	if s.grant.excludes(w.mode) {
		return true
	}
	return s.freeing == 0 && !s.looking && (s.claim == nil || !s.claim.asking)
}

// needs reports whether the first in line needs a claim for mode.
func (s *station) needs(mode Mode) bool {
	if len(s.line) == 0 || s.line[0].mode != mode {
		return false
	}
	if s.grant == nil {
		return true
	}
	return s.grant.mode == Read && mode == Write && s.waits()
}

// waits reports whether a goroutine waits with the first in line that is no try.
func (s *station) waits() bool {
	for _, w := range s.line {
		if w.mode != s.line[0].mode {
			return false
		}
		if !w.try {
			return true
		}
	}
	return false
}

// askForFirst asks Redis what the first in line needs to know.
func (s *station) askForFirst(do []order) []order {
	if len(s.line) == 0 || s.freeing > 0 {
		return do
	}
	mode := s.line[0].mode
	if g := s.grant; g != nil && g.mode == Read && mode == Read {
		if s.looking || s.looked && !s.asksAnew() {
			return do
		}
		s.looking, g.unsure, g.wanted = true, true, false // what is heard from now on counts
		return append(do, order{task: look, grant: g})
	}
	if !s.needs(mode) {
		return do
	}
	if s.claim == nil {
		s.claim = &claim{mode: mode}
	}
	if c := s.claim; !c.asking && (!c.queues || s.asksAnew()) {
		c.asking, c.queues = true, c.queues || s.waits()
		do = append(do, order{task: ask, claim: c})
	}
	return do
}

// asksAnew reports whether a try has come since the last request was not answered.
func (s *station) asksAnew() bool { return s.blind && s.tries > 0 }

// polls reports whether c waits in the queue for its next request. The claim of a try never
// joined the queue, but may outlive the try while a release keeps the next goroutine from asking.
func (s *station) polls(c *claim) bool { return s.claim == c && !c.asking && c.queues }

// sendBack has g go back to Redis.
func (s *station) sendBack(g *grant, do []order) []order {
	s.freeing++
	return append(do, order{task: free, grant: g})
}

// leaveLine takes the i'th out of the line.
func (s *station) leaveLine(i int) {
	if s.line[i].try {
		s.tries--
	}
	if i == 0 && len(s.line) > 1 { // the last waiter leaves the array for the next one
		s.line[0] = nil
		s.line = s.line[1:]
		return
	}
	copy(s.line[i:], s.line[i+1:])
	s.line[len(s.line)-1] = nil
	s.line = s.line[:len(s.line)-1]
}

// The events.

// admit gives a goroutine the lock that has just come, if it need not wait. It
// does what rule 1 does for one that stands in the line.
func (s *station) admit(mode Mode) bool {
	if len(s.line) > 0 || !s.grant.covers(mode) {
		return false
	}
	s.grant.holders++
	return true
}

// enter takes in that a goroutine wants the lock.
func (s *station) enter(w *waiter, do []order) []order {
	s.line = append(s.line, w)
	if w.try {
		s.tries++
	}
	return s.settle(do)
}

// leave takes in that a goroutine that waits has given up.
func (s *station) leave(w *waiter, do []order) []order {
	for i := range s.line {
		if s.line[i] == w {
			s.leaveLine(i)
			break
		}
	}
	return s.settle(do)
}

// unlock takes in that a goroutine has unlocked which held under g. spent says
// that the process does not go on with g if nobody else holds under it.
func (s *station) unlock(g *grant, spent bool, do []order) []order {
	g.holders--
	if i := slices.Index(s.lost, g); i >= 0 {
		if g.holders == 0 {
			s.lost = slices.Delete(s.lost, i, i+1)
			do = s.sendBack(g, do)
		}
		return s.settle(do)
	}
	if g.holders == 0 {
		g.spent = g.spent || spent
		s.looked = false
	}
	return s.settle(do)
}

// granted takes in that Redis has granted g to the claim. A claim is granted
// beside an older grant only if the lease of that has ended.
func (s *station) granted(g *grant, do []order) []order {
	if s.grant != nil {
		do = s.bury(do)
	}
	s.grant, s.claim, s.looked, s.blind = g, nil, false, false
	g.spent = len(s.line) == 0 // the goroutines that wanted it have given up
	if g.mode == Read {
		do = s.letIn(do)
	}
	return s.settle(do)
}

// letIn lets the readers in that have waited for an answer together.
func (s *station) letIn(do []order) []order {
	for len(s.line) > 0 && s.line[0].mode == Read {
		do = append(do, order{task: hold, to: s.line[0], grant: s.grant})
		s.grant.holders++
		s.leaveLine(0)
	}
	return do
}

// refused takes in that Redis did not grant the lock to c. The tries that
// waited for that fail, and all that stand behind a goroutine that waits on.
func (s *station) refused(c *claim, do []order) []order {
	c.asking, s.blind = false, false
	do = s.failTries(func(w *waiter) bool { return w.mode == c.mode }, do)
	if len(s.line) > 0 && !s.line[0].try {
		do = s.failTries(func(*waiter) bool { return true }, do)
	}
	return s.settle(do)
}

// unanswered takes in that the request of c has failed. All tries fail by that.
func (s *station) unanswered(c *claim, do []order) []order {
	c.asking, s.blind = false, true
	return s.settle(s.failTries(func(*waiter) bool { return true }, do))
}

// barred takes in that no waiting can get the lock for c. The first in line
// fails, and the next asks anew.
func (s *station) barred(c *claim, do []order) []order {
	s.claim = nil
	return s.failFirst(c.mode, append(do, order{task: withdraw, claim: c}))
}

// blinded takes in that no waiting can get an answer to a look.
func (s *station) blinded(do []order) []order {
	s.looking = false
	return s.failFirst(Read, do)
}

// failFirst fails the first in line, if it waits for mode.
func (s *station) failFirst(mode Mode, do []order) []order {
	if len(s.line) > 0 && s.line[0].mode == mode {
		do = append(do, order{task: fail, to: s.line[0]})
		s.leaveLine(0)
	}
	return s.settle(do)
}

// again asks for a claim in the queue once more.
func (s *station) again(c *claim, do []order) []order {
	if s.claim != c || c.asking {
		return do
	}
	c.asking = true
	return append(do, order{task: ask, claim: c})
}

// abandon takes in that the request of c will not be waited for any longer. The
// process asks anew, by another claim.
func (s *station) abandon(c *claim, do []order) []order {
	if s.claim == c {
		s.claim = nil
	}
	return s.settle(do)
}

// want takes in that others want the lock that this process has by g.
func (s *station) want(g *grant, do []order) []order {
	if s.grant != g {
		return do
	}
	g.wanted = true
	return s.settle(do)
}

// saw takes in the answer to a look: whether others wait. If known is false,
// there was none.
func (s *station) saw(g *grant, known, waiting bool, do []order) []order {
	s.looking, s.blind = false, !known
	if s.grant != g {
		return s.settle(do)
	}
	if !known {
		do = s.failTries(func(*waiter) bool { return true }, do)
	}
	if !known || waiting {
		g.wanted, s.looked = true, true
		return s.settle(do)
	}
	if g.wanted { // others came meanwhile, or only the mailbox opened: the next look tells
		return s.settle(do)
	}
	g.unsure = false
	return s.settle(s.letIn(do))
}

// lookAgain takes in that it is time for the next look.
func (s *station) lookAgain(do []order) []order {
	s.looked = false
	return s.settle(do)
}

// freed takes in that a grant has gone back to Redis.
func (s *station) freed(do []order) []order {
	s.freeing--
	return s.settle(do)
}

// lose takes in that the lease of g has ended. The goroutines behind one that
// writes wait for its unlock, as those of a sync.Mutex do. Those behind readers do not.
func (s *station) lose(g *grant, do []order) []order {
	if s.grant != g || g.mode != Read {
		return s.giveBack(g, do)
	}
	return s.settle(s.bury(do))
}

// bury puts the grant of readers aside, whose lease has ended. The last of them
// to unlock sends it back.
func (s *station) bury(do []order) []order {
	g := s.grant
	s.grant, s.looked = nil, false
	if g.holders == 0 {
		return s.sendBack(g, do)
	}
	s.lost = append(s.lost, g)
	return do
}

// giveBack takes in that g is to go back to Redis, once nobody holds under it.
func (s *station) giveBack(g *grant, do []order) []order {
	if s.grant != g {
		return do
	}
	g.spent = true
	return s.settle(do)
}

// written reports whether a goroutine of this process writes.
func (s *station) written() bool {
	return s.grant.excludes(Read)
}

// atRest reports whether the process has nothing of the lock, and nobody here
// wants it.
func (s *station) atRest() bool {
	return len(s.line) == 0 && s.grant == nil && s.claim == nil &&
		len(s.lost) == 0 && s.freeing == 0 && !s.looking
}
