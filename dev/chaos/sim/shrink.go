package sim

import (
	"slices"
	"time"
)

// shrinkTimeout bounds Shrink, in real time. The parent process waits longer than
// this before it considers a worker hung.
const shrinkTimeout = 20 * time.Second

// Shrink searches for a smaller plan than o's, with fewer faults, crowds, processes,
// goroutines or ops, that fails one of the same checkers. It returns the smallest
// one found and its story.
func Shrink(o *Outcome) (*Plan, []string) {
	checkers, end := failedCheckers(o), realTime()+shrinkTimeout
	smallest := shrink(o.Plan, func(p *Plan) bool {
		return realTime() < end && slices.ContainsFunc(
			failedCheckers(Run(p, false)),
			func(j string) bool { return slices.Contains(checkers, j) },
		)
	})
	o = Run(smallest, true)
	for range 10 { // without the seeded runtime, a replay may take another course
		if len(failedCheckers(o)) == 0 {
			o = Run(smallest, true)
		}
	}
	return smallest, o.Story
}

// shrink makes p smaller for as long as the result still fails.
func shrink(p *Plan, fails func(*Plan) bool) *Plan {
	s := &shrinker{best: p, fails: fails}
	for s.shrinkOnce() {
	}
	return s.best
}

type shrinker struct {
	best  *Plan
	fails func(*Plan) bool
}

// shrinkOnce makes the best plan smaller, and reports whether it could.
func (s *shrinker) shrinkOnce() bool {
	p := s.best
	for i := range p.Faults {
		q := *p
		q.Faults = slices.Delete(slices.Clone(p.Faults), i, i+1)
		if s.try(&q) {
			return true
		}
	}
	return s.shrinkCrowds() || s.shrinkLoad()
}

// shrinkCrowds removes or halves one crowd of the best plan, and reports whether it could.
func (s *shrinker) shrinkCrowds() bool {
	p := s.best
	for i, c := range p.Crowds {
		without, halved := *p, *p
		without.Crowds = slices.Delete(slices.Clone(p.Crowds), i, i+1)
		halved.Crowds = slices.Clone(p.Crowds)
		halved.Crowds[i].Callers /= 2
		if s.try(&without) || c.Callers > 1 && s.try(&halved) {
			return true
		}
	}
	return false
}

// shrinkLoad simplifies the best plan's load or options, and reports whether it could.
func (s *shrinker) shrinkLoad() bool {
	p := s.best
	for _, change := range []func(*Plan){
		func(q *Plan) { q.Processes-- },
		func(q *Plan) { q.Goroutines-- },
		func(q *Plan) { q.Ops /= 2 },
		func(q *Plan) { q.Ops-- },
		func(q *Plan) { q.Replicas, q.Durable = false, false },
		func(q *Plan) { q.Durable = false },
		func(q *Plan) { q.Reads = 0 },
		func(q *Plan) { q.MinHold = 0 },
		func(q *Plan) { q.MaxWait = 0 },
		func(q *Plan) { q.Linger = 0 },
		func(q *Plan) { q.Observed = false },
		func(q *Plan) { q.Distances, q.Regions, q.Burst = nil, false, 0 },
		func(q *Plan) { q.MixedLocks = false },
		func(q *Plan) { q.NewLimits = false },
		func(q *Plan) { q.Acquire = false },
	} {
		q := *p
		change(&q)
		if q.valid() && !q.same(p) && s.try(&q) {
			return true
		}
	}
	return false
}

// try adopts q as the best plan if it fails, and reports whether it did.
func (s *shrinker) try(q *Plan) bool {
	if !s.fails(q) {
		return false
	}
	s.best = q
	return true
}

// failedCheckers returns the checkers that found violations.
func failedCheckers(o *Outcome) (checkers []string) {
	for _, v := range o.Report.Violations {
		if decided(v) {
			checkers = append(checkers, v.Checker)
		}
	}
	return checkers
}

// valid reports whether a plan can be run.
func (p *Plan) valid() bool {
	for _, f := range p.Faults {
		hitsProcess := kinds[f.Kind].hits == oneProcess
		needsReplica := f.Kind == Promote || f.Kind == Move
		if hitsProcess && f.Slot >= p.Processes || needsReplica && !p.Replicas {
			return false
		}
	}
	return p.Processes > 0 && p.Goroutines > 0 && p.Ops > 0
}

// same reports whether p and q agree in every field that shrinkLoad's changes touch.
func (p *Plan) same(q *Plan) bool {
	return p.Processes == q.Processes && p.Goroutines == q.Goroutines && p.Ops == q.Ops &&
		p.Replicas == q.Replicas && p.Durable == q.Durable && p.Reads == q.Reads &&
		p.MinHold == q.MinHold && slices.Equal(p.Distances, q.Distances) &&
		p.MaxWait == q.MaxWait && p.Observed == q.Observed && p.Acquire == q.Acquire &&
		p.Linger == q.Linger && p.sameLimits(q)
}
