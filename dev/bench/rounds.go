package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"runtime/pprof"
	"sync"
	"time"
)

// The control is warlock measured against itself, so its ratio should be 1. These constants
// bound the deviation.
const (
	goal      = 0.02 // worth more rounds
	tolerance = 0.05 // required for publication
)

// A metric is the score by which a case compares libraries.
type metric int

const (
	perSecond metric = iota // acquisitions per second
	timeTaken               // nanoseconds
)

// A trial measures one library for one round.
type trial func() (sample, error)

type sample struct {
	score float64
	waits []time.Duration
}

// A series holds the samples of one contender.
type series struct {
	name   string
	trial  trial
	scores []float64 // by round
	waits  histogram // pooled over all rounds
}

// A contest holds the series of warlock, the control and the peers, in that order.
type contest struct {
	metric metric
	series []*series
	atOnce bool // they run at the same time, because they share nothing
}

// ratios returns warlock's advantage over s in each round: above 1, warlock was faster.
func (c contest) ratios(s *series) []float64 {
	var ratios []float64
	for i, ours := range c.series[0].scores {
		switch {
		case ours == s.scores[i]: // both may be 0
			ratios = append(ratios, 1)
		case c.metric == timeTaken:
			ratios = append(ratios, s.scores[i]/ours)
		default:
			ratios = append(ratios, ours/s.scores[i])
		}
	}
	return ratios
}

func (c contest) controlWithin(deviation float64) bool {
	return math.Abs(quantile(c.ratios(c.series[1]), 0.5)-1) <= deviation
}

// round runs every contender once. The order is random, so that neither a drift in the machine's
// speed nor the aftermath of one library favors another.
func (c contest) round() error {
	if c.atOnce {
		errs := make([]error, len(c.series))
		var all sync.WaitGroup
		for i, s := range c.series {
			all.Go(func() { errs[i] = s.measure() })
		}
		all.Wait()
		return errors.Join(errs...)
	}
	for _, i := range rand.Perm(len(c.series)) {
		runtime.GC() // no library pays for the garbage of another
		if err := c.series[i].measure(); err != nil {
			return err
		}
	}
	return nil
}

// measure adds a sample to s.
func (s *series) measure() error {
	labelProfile(s.name)
	got, err := s.trial()
	if err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	s.scores = append(s.scores, got.score)
	s.waits.add(got.waits)
	return nil
}

// A plan decides how many rounds a contest gets.
type plan struct {
	rounds int           // the minimum, however long it takes
	budget time.Duration // until then, add rounds while the control misses the goal
	limit  time.Duration // until then, add rounds while the control exceeds the tolerance
}

func (p plan) run(c contest) (result, error) {
	for n, start := 1, time.Now(); ; n++ {
		if err := c.round(); err != nil {
			return result{}, err
		}
		elapsed := time.Since(start)
		more := n < p.rounds ||
			elapsed < p.budget && !c.controlWithin(goal) ||
			elapsed < p.limit && !c.controlWithin(tolerance)
		if !more {
			return c.result(), nil
		}
	}
}

// rates returns a case that compares the throughput of libs under l. The first is warlock.
func rates(l load, libs ...library) measureFunc { return compare(perSecond, l.prepare, libs...) }

// compare returns a case that is measured in rounds. The first of libs is warlock. The prepare
// function connects the clients of one contender.
func compare(m metric, prepare func(env, library) trial, libs ...library) measureFunc {
	return func(e env, p plan) (result, error) {
		c := contest{metric: m}
		for _, lib := range withControl(libs) {
			labelProfile(lib.name)
			t := prepare(e, lib)
			if _, err := t(); err != nil { // fills connection pools and loads scripts
				return result{}, fmt.Errorf("%s: %w", lib.name, err)
			}
			c.series = append(c.series, &series{name: lib.name, trial: t, waits: histogram{}})
		}
		return p.run(c)
	}
}

// withControl returns libs in the order of a contest's series.
func withControl(libs []library) []library {
	control := libs[0]
	control.name = "control"
	return append([]library{libs[0], control}, libs[1:]...)
}

// labelProfile labels the CPU samples of this goroutine and of those it starts, for -tagfocus.
func labelProfile(name string) {
	pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("library", name)))
}
