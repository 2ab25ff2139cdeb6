package sim

import (
	"slices"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// scheduleFaults schedules the plan's faults.
func (w *world) scheduleFaults() {
	w.addMajorityFaults()
	for i, f := range w.plan.Faults {
		w.scheduleSnapshot(f)
		w.scheduler.at(w.began.Add(f.At).Add(time.Duration(i)), func() { w.inject(f) })
	}
}

// inject injects a fault, unless the load has already ended.
func (w *world) inject(f Fault) {
	w.mu.Lock()
	closing := w.closing
	if !closing {
		w.happened[f.Kind.String()]++
	}
	w.mu.Unlock()
	if closing {
		return
	}
	w.logf(nil, "", "fault: %v", f)
	if kinds[f.Kind].hits == oneProcess {
		w.injectIntoProcess(f)
	} else {
		w.injectIntoSite(f)
	}
}

// record records a fault that starts now and lasts for d.
func (w *world) record(f Fault, slots []int, key int, d time.Duration) *checker.Fault {
	x := &checker.Fault{
		Name: f.Kind.String(), Start: w.now(), End: w.now().Add(d), Slots: slots, Key: key,
		Effects: w.plan.effectsOf(f),
	}
	w.addFault(x)
	return x
}

func (w *world) addFault(x *checker.Fault) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faults = append(w.faults, x)
}

func (w *world) injectIntoProcess(f Fault) {
	var slots []int // nil means all
	for slot := range w.processes {
		if f.Slot != AllSlots && (slot == f.Slot) != f.Others {
			slots = append(slots, slot)
		}
	}
	if f.Others && slots == nil { // there are no others
		return
	}
	x := w.record(f, slots, checker.AllKeys, f.For)
	if f.AtSite {
		x.End = x.End.Add(w.plan.aftermath(f))
	}
	switch f.Kind {
	case Crash:
		w.crash(f.Slot)
	case Pause:
		for _, slot := range slots {
			w.processes[slot].pause(f.For)
		}
	case Cut:
		w.eachProcess(f, func(p *process) { p.cutLinks(w.hitServer(f)) })
		x.End = max(x.End, w.now().Add(time.Second)) // go-redis backs off before it redials
	case Fill:
		w.eachProcess(f, (*process).fillPools)
	case Drop:
		w.eachLink(f, (*link).dropLocked)
	case Close:
		w.eachLink(f, (*link).closeLocked)
	case Reset:
		w.eachLink(f, (*link).forgetLocked)
	default:
		w.addLinkFault(f, x)
	}
}

// eachProcess calls do for the process in f's slot, or for all.
func (w *world) eachProcess(f Fault, do func(*process)) {
	for slot, p := range w.processes {
		if f.Slot == AllSlots || f.Slot == slot {
			do(p)
		}
	}
}

// eachLink calls do for each link of the processes that f hits, with the link's mutex held.
func (w *world) eachLink(f Fault, do func(*link)) {
	w.eachProcess(f, func(p *process) {
		p.mu.Lock()
		links := slices.Clone(p.links)
		p.mu.Unlock()
		for _, l := range links {
			l.mu.Lock()
			do(l)
			l.mu.Unlock()
		}
	})
}

// addLinkFault degrades the links that f affects.
func (w *world) addLinkFault(f Fault, x *checker.Fault) {
	now := time.Now()
	lf := &linkFault{
		slot: f.Slot, site: allSites, from: now, to: now.Add(f.For), fault: x, world: w,
	}
	if f.AtSite {
		lf.site = f.Site
	}
	switch f.Kind {
	case Lossy:
		lf.lossy = 0.15
	case Slow:
		lf.slow = w.plan.TTL
	case DropNotifications:
		lf.dropsPushes = 0.7
	case Partition:
		lf.partitioned = true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.linkFaults = append(w.linkFaults, lf)
}

func (w *world) injectIntoSite(f Fault) {
	s := w.serverOf(f.Site)
	faults := w.recordSiteFault(f)
	w.forgetLostTokens()
	switch f.Kind {
	case Restart, RestartEmpty, Revert:
		w.restart(s, f)
	case Freeze:
		s.freeze(f.For)
	case Flush:
		s.flushScripts()
	case HideRunID:
		s.hidesRunID.Store(true)
		w.scheduler.after(f.For, func() { s.hidesRunID.Store(false) })
	case ReadOnly:
		w.setModeFor(s, readOnly, f.For)
	case Loading:
		w.setModeFor(s, loading, f.For)
	case OutOfMemory:
		w.setModeFor(s, outOfMemory, f.For)
	case Jump:
		if w.plan.Quorum {
			w.jump(s, f.By, func() { w.scheduler.after(f.For, func() { w.jump(s, 0, func() {}) }) })
			break
		}
		w.recordJump(f, s, s.setClock(f.By))
	case Promote, Move:
		w.promote(f, faults)
	}
}

// restart takes a server down for a while. Depending on f, it comes back with its
// data, without it, or with an old snapshot.
func (w *world) restart(s *server, f Fault) {
	s.down.Store(true)
	s.endRun()
	w.cutLinksTo(s)
	switch f.Kind {
	case RestartEmpty:
		s.wipe()
		s.emptyReplicas()
	case Revert:
		s.revert()
	}
	w.scheduler.after(f.For, func() {
		s.startRun(0)
		s.down.Store(false)
	})
}

// hitServer returns the server whose links f affects, or nil for all servers.
func (w *world) hitServer(f Fault) *server {
	if !f.AtSite {
		return nil
	}
	return w.serverOf(f.Site)
}

// recordJump records that s's clock was set back, which prolongs dead holders'
// leases by the total of all such jumps so far.
func (w *world) recordJump(f Fault, s *server, back time.Duration) {
	if back > 0 {
		s.setBack += back
		w.addFault(&checker.Fault{
			Name: f.Kind.String(), Start: w.now(), End: w.now().Add(s.setBack),
			Key:     checker.AllKeys,
			Effects: checker.DelaysMessages,
		})
	}
}

// recordSiteFault records a fault for each key of a site. In a quorum, every site
// has all keys.
func (w *world) recordSiteFault(f Fault) (faults []*checker.Fault) {
	if w.plan.effectsOf(f) == 0 {
		return nil
	}
	if w.plan.Quorum {
		return []*checker.Fault{w.record(f, nil, checker.AllKeys, f.For+w.plan.aftermath(f))}
	}
	d := f.For
	if w.plan.effectsOf(f)&checker.DelaysMessages != 0 {
		d += time.Second // go-redis backs off before it redials
	}
	for key := range w.keys {
		if w.siteOf(key) == f.Site {
			x := w.record(f, nil, key, d)
			if f.Kind == Promote { // the new master has an older state
				x.Start = x.Start.Add(-w.plan.Lag)
			}
			faults = append(faults, x)
		}
	}
	return faults
}

// setModeFor puts a master into mode m for d.
func (w *world) setModeFor(s *server, m mode, d time.Duration) {
	s.setMode(m)
	w.scheduler.after(d, func() {
		if s.mode.Load() == m && w.isMaster(s) {
			s.setMode(healthy)
		}
	})
}

func (w *world) isMaster(s *server) bool {
	for site := range w.plan.Sites {
		if w.serverOf(site) == s {
			return true
		}
	}
	return false
}

// promote makes a site's replica its master. In a failover, unreplicated writes are
// lost, and there are two masters until the old one is demoted. An address move is
// planned: the replica catches up first, and the old master is demoted at once.
func (w *world) promote(f Fault, faults []*checker.Fault) {
	old := w.serverOf(f.Site)
	old.mu.Lock()
	if len(old.replicas) == 0 { // the old master has not been demoted yet
		old.mu.Unlock()
		return
	}
	next := old.replicas[0]
	old.mu.Unlock()
	next.leave(old)
	if f.Kind == Move {
		next.copyData(old)
	}
	next.setMode(healthy)
	w.mu.Lock()
	w.masters[f.Site] = next
	w.mu.Unlock()
	demote := func() {
		old.follow(next)
		if f.Kind == Promote {
			w.cutLinksTo(old)
		}
		for _, x := range faults {
			x.End = w.now().Add(time.Second)
		}
	}
	if f.Kind == Move {
		// Links to the old master stay open, so from now on notifications may
		// reach a waiter late, through a replica.
		f.For = 0
		w.addFault(&checker.Fault{
			Name: f.Kind.String(), Start: w.now(), End: w.now().Add(time.Hour),
			Key:     checker.AllKeys,
			Effects: checker.LosesMessages,
		})
	}
	w.scheduler.after(f.For, demote)
}

// cutLinksTo breaks all links to a server.
func (w *world) cutLinksTo(s *server) {
	w.mu.Lock()
	all := w.all
	w.mu.Unlock()
	for _, p := range all {
		p.cutLinks(s)
	}
}
