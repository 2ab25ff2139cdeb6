// Package sim runs the real library and its scripts against simulated processes,
// servers and faults, in the virtual time of a testing/synctest bubble. All
// randomness derives from a seed, so a failing run can be replayed and shrunk.
package sim

import (
	"encoding/binary"
	"fmt"
	"hash"
	"hash/fnv"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A world is the state of one run.
type world struct {
	plan      *Plan
	began     time.Time
	scheduler *scheduler
	recorder  *checker.Recorder
	keys      []string
	servers   []*server
	processes []*process // the live process in each slot

	invariants *invariants
	adversary  *adversary   // nil unless the plan has an Attack
	stream     *stream      // nil unless the plan has a Disturbance
	closed     atomic.Bool  // the servers are closed
	unanswered atomic.Int64 // requests that have ended without a reply
	garbage    atomic.Int64 // scripts run since the last collection

	orders      atomic.Int64 // that have yet to be served
	rivalsTired atomic.Bool  // one of their rivals has stopped before that

	mu          sync.Mutex // guards the fields below
	all         []*process
	masters     []*server // by site
	linkFaults  []*linkFault
	story       *[]string // log of the run, or nil if disabled
	digest      hash.Hash64
	frameFaults [numFates]int
	batched     int      // requests sent in batches
	holders     []string // ID of each key's last holder
	faults      []*checker.Fault
	disconnects []checker.Disconnect
	lostVotes   []checker.LostVote
	missed      []checker.MissedHandOff
	happened    map[string]int // injected faults, by kind
	problems    []string       // found by watchQueues
	closing     bool

	lastSeen  map[string]checker.Instant // by ID: when a majority last had it; see watchLeases
	fullPools map[int][]checker.Instant  // by process: when it had no connection to spare
}

// newRand returns a random source determined by the seed and parts.
func (w *world) newRand(parts ...uint64) *rand.Rand {
	h := fnv.New64a()
	for _, p := range parts {
		_ = binary.Write(h, binary.LittleEndian, p) // writing to a hash cannot fail
	}
	return rand.New(rand.NewPCG(w.plan.Seed, h.Sum64()))
}

// now returns the current instant, which is never 0.
func (w *world) now() checker.Instant { return w.instant(time.Now()) }

func (w *world) instant(t time.Time) checker.Instant {
	return checker.Instant(time.Hour + t.Sub(w.began))
}

// serverOf returns the server that a site's address points to.
func (w *world) serverOf(site int) *server {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.masters[site]
}

// siteOf returns the site that stores key. In a quorum, it returns the first site.
func (w *world) siteOf(key int) int {
	if w.plan.Quorum {
		return 0
	}
	return key % w.plan.Sites
}

// hash adds an arriving frame to the run's digest.
func (w *world) hash(link string, p []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fmt.Fprintf(w.digest, "%d %s %d ", time.Since(w.began), link, len(p))
	_, _ = w.digest.Write(p)
}

func (w *world) countFrameFault(f fate) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.frameFaults[f]++
}

// countBatched counts a frame's requests if it has more than one.
func (w *world) countBatched(scripts []script) {
	requests := 0
	for _, s := range scripts {
		requests += s.requests
	}
	if requests < 2 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batched += requests
}

// problem records a problem with a queue.
func (w *world) problem(format string, args ...any) {
	what := fmt.Sprintf(format, args...)
	w.logf(nil, "", "%s", what)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.problems = append(w.problems, what)
}

// logf adds a line to the story, about process p and key. Both are optional.
func (w *world) logf(p *process, key, format string, args ...any) {
	if w.story == nil {
		return
	}
	who := "world"
	if p != nil {
		who = fmt.Sprintf("process %d", p.number)
	}
	if key != "" {
		who += " " + key
	}
	line := fmt.Sprintf("%12.6f  %-20s ", time.Since(w.began).Seconds(), who) +
		fmt.Sprintf(format, args...)
	w.mu.Lock()
	defer w.mu.Unlock()
	*w.story = append(*w.story, line)
}

// logFrame adds an arriving frame to the story.
func (w *world) logFrame(l *link, d direction, p []byte) {
	if w.story == nil {
		return
	}
	text := strings.ReplaceAll(string(p), "\r\n", " ")
	if scripts := scriptsOf(p); len(scripts) > 0 {
		text = fmt.Sprint(scripts)
	}
	if len(text) > longestFrame {
		text = text[:longestFrame] + "..."
	}
	w.logf(l.process, "", "%v %s, link %s: %q", d, l.server.name, l.name, text)
}

const longestFrame = 400

// A linkFault is a period during which some processes' links are faulty.
type linkFault struct {
	slot        int // the affected process, or AllSlots
	site        int // the site that the links lead to, or allSites
	from, to    time.Time
	partitioned bool    // no frame arrives
	lossy       float64 // fraction of frames that suffer a fault
	dropsPushes float64 // fraction of notifications that are lost
	slow        time.Duration
	fault       *checker.Fault
	world       *world
}

// allSites stands for all sites.
const allSites = -1

// linkFaultAt returns the current fault of the links from slot to site, or nil.
func (w *world) linkFaultAt(slot, site int) *linkFault {
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, x := range w.linkFaults {
		hits := (x.slot == AllSlots || x.slot == slot) && (x.site == allSites || x.site == site)
		if hits && !now.Before(x.from) && now.Before(x.to) {
			return x
		}
	}
	return nil
}

// lastsUntil extends the recorded fault to at least t.
func (x *linkFault) lastsUntil(t time.Time) {
	x.world.mu.Lock()
	defer x.world.mu.Unlock()
	x.fault.End = max(x.fault.End, x.world.instant(t))
}
