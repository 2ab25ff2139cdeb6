package main

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"sync"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// One run can favor any contender, above all in a burst. So a row that falls short is judged on
// this many seeds, which include the ones that it has run.
const verdictSeeds = 10

// A rowRun is a row whose cells are running.
type rowRun struct {
	index      int // into conditions.Table
	options    options
	contenders []contender
	slots      chan struct{} // has an element for each running cell of any row
	seeds      int           // how many have been started
	done       sync.WaitGroup

	mu     sync.Mutex          // guards the following while cells are running
	cells  [][]conditions.Cell // of each contender
	errors []string
}

// start runs the cells of rows, one on each processor, or in real time one after another.
func start(ctx context.Context, o options, rows []int, contenders []contender) <-chan *rowRun {
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	if o.realTime {
		slots = make(chan struct{}, 1)
	}
	started := make(chan *rowRun, cap(slots))
	go func() {
		defer close(started)
		for _, row := range rows {
			if ctx.Err() != nil {
				return
			}
			r := &rowRun{index: row, options: o, contenders: contenders, slots: slots}
			r.cells = make([][]conditions.Cell, len(contenders))
			r.done.Go(func() {
				r.runUpTo(ctx, o.seeds)
				if !o.realTime && len(r.errors) == 0 && len(r.faults()) > 0 {
					r.runUpTo(ctx, verdictSeeds)
				}
			})
			started <- r
		}
	}()
	return started
}

// runUpTo runs further seeds until r has had that many.
func (r *rowRun) runUpTo(ctx context.Context, seeds int) {
	var running sync.WaitGroup
	for ; r.seeds < seeds; r.seeds++ {
		seed := r.options.seed + uint64(r.seeds)
		for i, c := range r.contenders {
			r.slots <- struct{}{}
			running.Go(func() {
				defer func() { <-r.slots }()
				j := job{Row: r.index, Seed: seed, Contender: c.name, RealTime: r.options.realTime}
				cell, err := j.runIn(ctx, c.program)
				r.mu.Lock()
				defer r.mu.Unlock()
				if err != nil {
					text := fmt.Sprintf("%s did not finish seed %d: %v", c.name, seed, err)
					r.errors = append(r.errors, text)
				} else if cell != nil {
					r.cells[i] = append(r.cells[i], *cell)
				}
			})
		}
	}
	running.Wait()
}

// results returns those of the contenders that can run the row.
func (r *rowRun) results() (results []result) {
	for i, c := range r.contenders {
		if len(r.cells[i]) > 0 {
			results = append(results, combine(c.name, r.cells[i]))
		}
	}
	return results
}

// faults returns the ways in which the first contender falls short.
func (r *rowRun) faults() []string {
	if len(r.cells[0]) == 0 {
		return nil
	}
	results := r.results()
	return judge(conditions.Table[r.index], results[0], results[1:])
}

// report waits for the cells, prints them, and reports whether the first is good enough.
func (r *rowRun) report(out io.Writer) (ok bool) {
	r.done.Wait()
	fmt.Fprintln(out, conditions.Table[r.index].Name())
	if r.seeds > r.options.seeds {
		fmt.Fprintf(out, "\tfell short, so it ran %d seeds\n", r.seeds)
	}
	for _, result := range r.results() {
		switch {
		case result.name == none:
			fmt.Fprintf(out, "\t%-10s get=%d failed=%d\n",
				none, result.GetTime.Milliseconds(), result.FailedGets)
		case result.worst < result.Served-shareSlack:
			fmt.Fprintf(out, "\t%-10s %v worst=%.1f%%\n", result.name, result.Cell, result.worst)
		default:
			fmt.Fprintf(out, "\t%-10s %v\n", result.name, result.Cell)
		}
	}
	faults := append(r.faults(), r.errors...)
	for _, fault := range faults {
		fmt.Fprintln(out, "\tFAIL:", fault)
	}
	return len(faults) == 0
}
