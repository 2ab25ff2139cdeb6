package sim

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// In some runs the servers form one quorum, and each lock is on all of them.
// Faults usually hit only a minority at a time, and then exempt no lost lease,
// overlap, bad token or long idle time.
//
// A majority may be down or frozen, which blocks everything but loses nothing. A
// majority may also lose its data, which exempts lost leases but never two
// holders. A fault's aftermath, such as a quarantine, outlasts it, so separate
// faults may together affect a majority. That exempts only delays; see
// majoritySpans.

// drawQuorum turns p into a quorum plan for some seeds. It has its own random
// source, so that other seeds' plans are unaffected.
func (p *Plan) drawQuorum() {
	r := rand.New(rand.NewPCG(p.Seed, 7))
	if r.IntN(quorumsOneOf) != 0 {
		return
	}
	p.Quorum, p.Sites = true, [...]int{3, 3, 5}[r.IntN(3)]
	p.RunIDs, p.Persistent = r.IntN(2) == 0, r.IntN(5) == 0
	p.Reads, p.Releases, p.Replicas, p.Durable = 0, 0, false, false
	if p.span() < 2*p.TTL { // too short for the aftermath of faults
		p.Ops *= 2
	}
	p.Faults = nil
	if r.IntN(8) > 0 {
		p.Faults = p.drawQuorumFaults(r)
	}
	if r := rand.New(rand.NewPCG(p.Seed, 8)); r.IntN(16) == 0 {
		p.drawHiddenRunID(r)
	}
	p.drawDistances()
}

// drawHiddenRunID draws a server whose scripts may not use INFO. It restarts from
// a recent snapshot while a process is cut off from another server. That process
// may have acquired the lock since the snapshot, and the other server may vote
// for a second holder.
//
// INFO is allowed in the end, because a server that has missed the quorum's first use
// may not vote until then.
func (p *Plan) drawHiddenRunID(r *rand.Rand) {
	p.RunIDs, p.Persistent = true, false
	sites := r.Perm(p.Sites)
	p.Faults = []Fault{{Kind: HideRunID, Site: sites[0], For: 2 * p.span()}}
	for at := p.TTL; at < p.span(); at += 2*p.longestLease() + redialTime {
		slot, old := r.IntN(p.Processes), time.Duration(r.Int64N(int64(p.TTL/2)))
		for _, site := range sites[1 : 1+p.minority()] {
			p.Faults = append(p.Faults, Fault{
				Kind: Partition, Slot: slot, Site: site, AtSite: true, At: at - p.TTL/2, For: p.TTL,
			})
		}
		p.Faults = append(p.Faults, Fault{Kind: Revert, Site: sites[0], At: at, For: 1, By: -old})
	}
}

// One in quorumsOneOf seeds has a quorum.
const quorumsOneOf = 5

// drawQuorumFaults draws the faults of a run with a quorum.
func (p *Plan) drawQuorumFaults(r *rand.Rand) (faults []Fault) {
	const shapes = 8
	switch shape := r.IntN(shapes); {
	case shape == shapes-1 && p.RunIDs && !p.Persistent:
		return p.drawMajorityLoss(r)
	case shape < 3:
		faults = p.drawMinority(r)
	case shape < 6:
		faults = p.drawRolling(r)
	case shape < 7:
		faults = p.drawMajority(r)
	}
	if r.IntN(2) == 0 {
		for range 1 + r.IntN(3) {
			faults = append(faults, p.drawProcessFault(r))
		}
	}
	return faults
}

// servers returns the size of the quorum, or 0 if there is none.
func (p *Plan) servers() int {
	if p.Quorum {
		return p.Sites
	}
	return 0
}

// minority returns the size of the largest minority.
func (p *Plan) minority() int { return (p.Sites - 1) / 2 }

// drawMinority draws faults that all hit the same minority, at any time. Clocks
// jump only here, because a jump makes a server useless for up to a minute. A
// server whose clock jumps must not also lose track of when its leases end.
func (p *Plan) drawMinority(r *rand.Rand) (faults []Fault) {
	sites := r.Perm(p.Sites)[:1+r.IntN(p.minority())]
	jumps := make(map[int]bool) // by site
	for _, site := range sites {
		jumps[site] = r.IntN(3) == 0
	}
	for range 1 + r.IntN(6) {
		site := sites[r.IntN(len(sites))]
		f := p.drawSiteFault(r, site, func(k Kind) bool {
			return k != Jump && !jumps[site] || jumps[site] && !k.quarantines(p)
		})
		faults = append(faults, f)
	}
	return withoutOverlappingJumps(faults)
}

// withoutOverlappingJumps removes clock jumps that begin before an earlier jump
// of the same clock has ended.
func withoutOverlappingJumps(faults []Fault) (kept []Fault) {
	slices.SortStableFunc(faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	ends := make(map[int]time.Duration) // by site
	for _, f := range faults {
		if f.Kind == Jump {
			if f.At < ends[f.Site] {
				continue
			}
			ends[f.Site] = f.At + f.For + maxJumpDelay
		}
		kept = append(kept, f)
	}
	return kept
}

// drawRolling draws faults on varying servers, at most a minority at a time. Once
// clients have reconnected, a server stays healthy for a TTL before another is hit.
func (p *Plan) drawRolling(r *rand.Rand) (faults []Fault) {
	for range 2 + r.IntN(8) {
		f := p.drawSiteFault(r, r.IntN(p.Sites), func(k Kind) bool { return k != Jump })
		if p.mostAtOnce(append(faults, f), p.spacing) <= p.minority() {
			faults = append(faults, f)
		}
	}
	return faults
}

// spacing returns how long after f its server must stay healthy before another is
// hit. Without run IDs, a quorum that lost its data looks like a new one, so a
// majority must not lose data within the life of a lease.
func (p *Plan) spacing(f Fault) time.Duration {
	if f.Kind.quarantines(p) && !p.RunIDs {
		return redialTime + p.longestLease() + p.TTL/2
	}
	return redialTime + p.TTL
}

// redialTime bounds how long clients take to reconnect to a restarted server:
// after repeated failures, go-redis dials once a second.
const redialTime = time.Second

// longestLease returns how long a lease may live after its last renewal or extension.
func (p *Plan) longestLease() time.Duration { return max(2*p.TTL, p.TTL+p.MinHold) }

// drawMajority draws a majority, or all, of the servers to be down or frozen together.
func (p *Plan) drawMajority(r *rand.Rand) (faults []Fault) {
	kind := [...]Kind{Restart, Freeze}[r.IntN(2)]
	at := time.Duration(r.Int64N(int64(p.span())))
	n := p.minority() + 1
	for _, site := range r.Perm(p.Sites)[:n+r.IntN(p.Sites-n+1)] {
		faults = append(faults, Fault{
			Kind: kind, Site: site, At: at + time.Duration(r.Int64N(int64(p.TTL/2))),
			For: p.TTL/2 + time.Duration(r.Int64N(int64(2*p.TTL))),
		})
	}
	return faults
}

// drawMajorityLoss makes a majority lose its data almost simultaneously, once or twice.
// Leases may be lost, but there must never be two holders. At least one server keeps its
// epoch, because otherwise a new process would take the quorum for a new one.
func (p *Plan) drawMajorityLoss(r *rand.Rand) (faults []Fault) {
	at := time.Duration(0)
	for range 1 + r.IntN(2) {
		at += time.Duration(r.Int64N(int64(p.span())))
		for _, site := range r.Perm(p.Sites)[:p.minority()+1] {
			faults = append(faults, Fault{
				Kind: RestartEmpty, Site: site, At: at + time.Duration(r.Int64N(int64(p.atOnce()))),
				For: time.Duration(r.Int64N(int64(p.atOnce()))),
			})
		}
		at += p.longestLease() + 2*redialTime // until they vote again
	}
	return faults
}

// atOnce is the window within which data losses count as simultaneous.
func (p *Plan) atOnce() time.Duration { return p.TTL / 100 }

// quorumWeights weights the kinds of single-server fault in a quorum.
var quorumWeights = [numKinds]int{
	Lossy: 3, Slow: 3, DropNotifications: 1, Cut: 1, Restart: 2, RestartEmpty: 6, Flush: 1,
	ReadOnly: 1,
	Loading:  1, OutOfMemory: 1, Jump: 4, Freeze: 4, Partition: 4, Revert: 3,
}

// drawSiteFault draws a fault for site, of a kind that fits accepts.
func (p *Plan) drawSiteFault(r *rand.Rand, site int, fits func(Kind) bool) Fault {
	total := 0
	for _, w := range quorumWeights {
		total += w
	}
	f := Fault{Site: site}
	for found := false; !found; {
		x := r.IntN(total)
		for k, w := range quorumWeights {
			if x -= w; x < 0 {
				f.Kind = Kind(k)
				break
			}
		}
		never := f.Kind == Revert && !p.RunIDs || p.Persistent && f.Kind.loses()
		found = !never && fits(f.Kind)
	}
	f.At = time.Duration(r.Int64N(int64(p.span())))
	f.For = p.drawLength(r, f.Kind)
	f.Slot, f.AtSite = AllSlots, kinds[f.Kind].hits == oneProcess
	if f.AtSite && r.IntN(2) == 0 {
		f.Slot = r.IntN(p.Processes)
	}
	switch f.Kind {
	case Jump:
		f.By = drawJump(r)
	case Revert:
		f.By = -time.Duration(r.Int64N(int64(p.TTL)))
	}
	return f
}

// drawLength draws the duration of a server fault. Some outlast a lease.
func (p *Plan) drawLength(r *rand.Rand, k Kind) time.Duration {
	longest := kinds[k].longest
	switch {
	case longest == 0:
		return 0
	case r.IntN(3) == 0:
		longest = 3 * p.TTL
	default:
		longest = min(longest, p.TTL)
	}
	return time.Duration(r.Int64N(int64(longest)))
}

// drawJump draws a clock offset of up to a few TTLs or up to a minute, well
// within the two minutes that the last token outlives a lease.
func drawJump(r *rand.Rand) time.Duration {
	longest := [...]time.Duration{3 * time.Second, time.Minute}[r.IntN(2)]
	return time.Duration(r.Int64N(int64(2*longest))) - longest
}

// drawProcessFault draws a fault of a process or its links.
func (p *Plan) drawProcessFault(r *rand.Rand) Fault {
	k := [...]Kind{Crash, Crash, Pause, Pause, Lossy, Slow, DropNotifications, Cut}[r.IntN(8)]
	f := Fault{Kind: k, Slot: r.IntN(p.Processes)}
	f.At = time.Duration(r.Int64N(int64(p.span())))
	if longest := kinds[k].longest; longest > 0 {
		f.For = time.Duration(r.Int64N(int64(longest)))
	}
	f.Others = k == Pause && r.IntN(2) == 0
	return f
}

// loses reports whether a fault of kind k loses acknowledged data.
func (k Kind) loses() bool { return k == RestartEmpty || k == Revert }

// quarantines reports whether a server cannot vote after a fault of kind k,
// because it lost data or cannot prove that it did not.
func (k Kind) quarantines(p *Plan) bool {
	return k.loses() || k == Restart && p.RunIDs && !p.Persistent
}

// ofServer reports whether a fault hits a server, or the links to it.
func (f Fault) ofServer() bool { return kinds[f.Kind].hits == oneSite || f.AtSite }

// mostAtOnce returns the largest number of servers that faults affect at once.
// Each fault counts until felt(f) after its end.
func (p *Plan) mostAtOnce(faults []Fault, felt func(Fault) time.Duration) (most int) {
	for _, f := range faults {
		hit := make(map[int]bool)
		for _, g := range faults {
			if g.ofServer() && g.At <= f.At && f.At <= g.At+g.For+felt(g) {
				hit[g.Site] = true
			}
		}
		most = max(most, len(hit))
	}
	return most
}

// aftermath returns how long a server fault's effects may outlast it. That covers
// at least the time for which the server's votes may be missing.
func (p *Plan) aftermath(f Fault) time.Duration {
	switch {
	case f.Kind == Flush || f.Kind == DropNotifications:
		return 0
	case f.Kind == Jump: // dead holders' leases outlast it by the offset
		return time.Hour
	case f.Kind.quarantines(p):
		return p.longestLease() + redialTime
	case f.Kind == Lossy: // a late request may be granted a lock that nobody releases
		return maxLateness + p.longestLease() + redialTime
	}
	return p.longestLease() + redialTime
}

// A span is an interval of a run.
type span struct {
	from, to   time.Duration
	losesVotes bool // a majority loses its data almost simultaneously
}

// majoritySpans returns the intervals in which faults may affect a majority.
func (p *Plan) majoritySpans() (spans []span) {
	for _, f := range p.Faults {
		if p.hitAt(f.At) <= p.minority() || !f.ofServer() {
			continue
		}
		end, lost := f.At, make(map[int]bool)
		for _, g := range p.Faults { // it may end earlier, which only exempts more
			if g.ofServer() && g.At <= f.At && f.At <= g.At+g.For+p.aftermath(g) {
				end = max(end, g.At+g.For+p.aftermath(g))
				if g.Kind.loses() && f.At-g.At < p.atOnce() {
					lost[g.Site] = true
				}
			}
		}
		spans = append(spans, span{f.At, end, len(lost) > p.minority()})
	}
	return spans
}

// hitAt returns the number of servers affected by faults at the given time.
func (p *Plan) hitAt(at time.Duration) int {
	hit := make(map[int]bool)
	for _, g := range p.Faults {
		if g.ofServer() && g.At <= at && at <= g.At+g.For+p.aftermath(g) {
			hit[g.Site] = true
		}
	}
	return len(hit)
}

// addMajorityFaults records majoritySpans as faults that exempt delays.
func (w *world) addMajorityFaults() {
	if !w.plan.Quorum {
		return
	}
	for _, s := range w.plan.majoritySpans() {
		f := &checker.Fault{
			Name: "majority affected", Start: w.instant(w.began.Add(s.from)),
			End: w.instant(w.began.Add(s.to)), Key: checker.AllKeys,
			Effects: checker.DelaysMessages,
		}
		if s.losesVotes {
			f.Effects |= checker.LosesVotes
		}
		w.addFault(f)
	}
}

func (p *process) quorumClients() (clients []redis.UniversalClient) {
	for _, c := range p.clients {
		clients = append(clients, c)
	}
	return clients
}

// makeQuorumLocks creates the process's quorum locks, each on all its clients.
func (p *process) makeQuorumLocks() {
	ttl := p.plan.TTL
	k := warlock.NewQuorumKeyed(p.quorumClients(), prefix, ttl, p.options()...)
	p.keyed = []*warlock.Keyed{k}
	for key := range p.keys {
		name := p.nameOf(key)
		if key%3 == 0 && !p.plan.Orders {
			p.locks = append(p.locks, p.newMutex(name))
		} else {
			p.locks = append(p.locks, name[len(prefix):])
		}
	}
}

// subscribedSites returns the number of servers from which the process receives
// notifications.
func (p *process) subscribedSites() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, links := range p.subscriptions {
		if links > 0 {
			n++
		}
	}
	return n
}

// quorumEffects returns the effects of a fault in a run with a quorum.
func (p *Plan) quorumEffects(f Fault) checker.Effects {
	switch {
	case !f.ofServer():
		return kinds[f.Kind].effects
	case f.Kind == Jump || f.Kind.quarantines(p):
		return checker.HitsMinority | checker.LosesWaiters
	}
	return checker.HitsMinority
}

// A forward clock jump expires a server's leases at once and undetectably, which
// loses any lease held on a bare majority. So a jump is postponed until every
// lock that the server granted is also on a majority of the other servers for at
// least as long. Then it must be harmless.
const (
	maxJumpDelay = 3 * time.Second
	jumpRetry    = time.Millisecond
)

// jump sets a server's clock offset as soon as that is safe, and then calls then.
// It gives up after maxJumpDelay.
func (w *world) jump(s *server, to time.Duration, then func()) {
	w.jumpBefore(time.Now().Add(maxJumpDelay), s, to, then)
}

func (w *world) jumpBefore(end time.Time, s *server, to time.Duration, then func()) {
	if to > s.ahead() && !w.mayJump(s) {
		if time.Now().Before(end) {
			w.scheduler.after(jumpRetry, func() { w.jumpBefore(end, s, to, then) })
		}
		return
	}
	w.logf(nil, "", "the clock of %s jumps to offset %v", s.name, to)
	s.setClock(to)
	then()
}

// mayJump reports whether every lock that s granted is also on a majority of the
// servers, not counting s.
func (w *world) mayJump(s *server) bool {
	for _, key := range w.keys {
		id, left := s.holder(key)
		if id == "" {
			continue
		}
		n := 0
		for _, other := range w.servers {
			if other == s {
				continue
			}
			if also, ends := other.holder(key); also == id && ends >= left-jumpSlack {
				n++
			}
		}
		if n <= w.plan.minority() {
			return false
		}
	}
	return true
}

// jumpSlack is how much earlier the same lease may expire on another server,
// because its request arrived there earlier.
const jumpSlack = 2 * time.Millisecond

// holder returns the ID that holds key and its remaining TTL, or "" if there is none.
func (s *server) holder(key string) (id string, left time.Duration) {
	s.setTime()
	id, err := s.redis.Mini.Get(key)
	if err != nil {
		return "", 0
	}
	return id, s.redis.Mini.TTL(key)
}

// deferIfFrozen defers f until thaw if the server is frozen, and reports whether it is.
func (s *server) deferIfFrozen(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.frozen.IsZero() {
		return false
	}
	s.deferred = append(s.deferred, f)
	return true
}

// freeze pauses the server for d.
func (s *server) freeze(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.frozen = later(s.frozen, time.Now().Add(d))
	s.scheduler.at(s.frozen, s.thaw)
}

// thaw resumes the server, unless it was frozen again, and runs what it deferred
// in order.
func (s *server) thaw() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().Before(s.frozen) {
		return
	}
	for i, f := range s.deferred {
		s.scheduler.after(time.Duration(i+1)*time.Microsecond, f)
	}
	s.frozen, s.deferred = time.Time{}, nil
}

// endRun stops the server's current run and discards its deferred frames.
func (s *server) endRun() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.frozen, s.deferred = time.Time{}, nil
}

// A snapshot is a server's data at one time.
type snapshot []keyState

func (s *server) snapshot() (c snapshot) {
	s.setTime()
	for _, key := range s.redis.Mini.Keys() {
		c = append(c, stateOf(s.redis.Mini, key))
	}
	return c
}

// restore replaces s's data with c.
func (s *server) restore(c snapshot) {
	s.redis.Mini.FlushAll()
	s.applyChange(change{keys: c})
}

// scheduleSnapshot schedules the snapshot that a Revert fault restores.
func (w *world) scheduleSnapshot(f Fault) {
	if f.Kind != Revert {
		return
	}
	w.scheduler.at(w.began.Add(max(0, f.At+f.By)), func() {
		s := w.serverOf(f.Site)
		c := s.snapshot()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.snapshots = append(s.snapshots, c)
	})
}

// revert restores the server's oldest unused snapshot.
func (s *server) revert() {
	s.wipe()
	s.mu.Lock()
	c := s.snapshots[0]
	s.snapshots = s.snapshots[1:]
	s.mu.Unlock()
	s.restore(c)
}

// epochKey returns the key of a quorum server's epoch record, which outlives all locks.
func (w *world) epochKey() string { return w.plan.HookPrefix + "warlock:quorum:memory" }

// isEpochKey reports whether key is the epoch key and has an expiry.
func (s *server) isEpochKey(key string) bool {
	return key == s.epochKey() && s.redis.Mini.TTL(key) > 0
}

// A serverRun is a server's life from one start to the next.
type serverRun struct {
	id    string
	began time.Time
}

// startRun gives the server a new run ID and the uptime up, if the plan has run IDs.
func (s *server) startRun(up time.Duration) {
	if !s.plan.RunIDs {
		return
	}
	r := s.newRand(uint64(s.number), uint64(time.Since(s.began)), 5)
	id := make([]byte, 40)
	for i := range id {
		id[i] = "0123456789abcdef"[r.IntN(16)]
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run = serverRun{string(id), time.Now().Add(-up)}
}

const initialUptime = time.Hour

// info returns the INFO section with the run ID, or "" if the server has none or
// args ask for something else.
func (s *server) info(args []string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.run.id == "" || len(args) != 1 || !strings.EqualFold(args[0], "server") {
		return ""
	}
	up := time.Since(s.run.began) / time.Second
	return "# Server\r\nredis_version:7.2.0\r\nrun_id:" + s.run.id + "\r\n" +
		"uptime_in_seconds:" + strconv.Itoa(int(up)) + "\r\n"
}
