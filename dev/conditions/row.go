package main

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// One run can favor any contender, above all in a burst. So a row that falls short is judged on
// this many seeds, which include the ones that it has run.
const verdictSeeds = 5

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
				} else {
					r.cells[i] = append(r.cells[i], cell)
				}
			})
		}
	}
	running.Wait()
}

// faults returns the ways in which the first contender falls short.
func (r *rowRun) faults() []string {
	var yardstick conditions.Cell
	if i := slices.Index(r.options.contenders, plain); i >= 0 {
		yardstick = combine(r.cells[i])
	}
	return judge(conditions.Table[r.index], combine(r.cells[0]), yardstick)
}

// report waits for the cells, prints them, and adds them to totals. It counts the faults.
func (r *rowRun) report(out io.Writer, totals []total) int {
	r.done.Wait()
	fmt.Fprintln(out, conditions.Table[r.index].Name())
	if r.seeds > r.options.seeds {
		fmt.Fprintf(out, "\tfell short, so it ran %d seeds\n", r.seeds)
	}
	for i, c := range r.contenders {
		cell := combine(r.cells[i])
		totals[i] = totals[i].plus(cell)
		fmt.Fprintf(out, "\t%-10s %v\n", c.name, cell)
	}
	return printFaults(out, append(r.faults(), r.errors...))
}

// reportTotals is like rowRun.report for all rows together. Only the whole table is judged.
func reportTotals(out io.Writer, contenders []string, totals []total) int {
	fmt.Fprintf(out, "all %d rows\n", totals[0].rows)
	for i, name := range contenders {
		fmt.Fprintf(out, "\t%-10s %v\n", name, totals[i])
	}
	i := slices.Index(contenders, plain)
	if i < 0 || totals[0].rows < len(conditions.Table) {
		return 0
	}
	return printFaults(out, judgeTotal(totals[0], totals[i]))
}

func printFaults(out io.Writer, faults []string) int {
	for _, fault := range faults {
		fmt.Fprintln(out, "\tFAIL:", fault)
	}
	return len(faults)
}
