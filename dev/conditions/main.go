// Command conditions runs the table of conditions, and judges its first contender by the others.
//
// Usage:
//
//	go run ./conditions [-rows regexp] [-seed n] [-real] [contender ...]
//
// A contender is "checkout", "redislock" or a commit. README.md explains the output.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"sync"
	"syscall"

	"github.com/warlock-go/warlock/internal/test/conditions"
)

// defaultContenders has the last two releases.
var defaultContenders = []string{checkout, "436b1edd", "4e76bdd5", plain}

type options struct {
	rows       string
	seed       uint64
	realTime   bool
	contenders []string
}

func main() {
	if encoded := os.Getenv(jobVariable); encoded != "" {
		work(encoded)
	}
	o := options{contenders: defaultContenders}
	flag.StringVar(&o.rows, "rows", "", "only the rows whose names match this `regexp`")
	flag.Uint64Var(&o.seed, "seed", 1, "chooses the times of the calls, and random delays")
	flag.BoolVar(&o.realTime, "real", false, "run in real time, on a redis-server")
	flag.Parse()
	if flag.NArg() > 0 {
		o.contenders = flag.Args()
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "conditions:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options, out io.Writer) error {
	rows, err := choose(o.rows)
	if err != nil {
		return err
	}
	temp, err := os.MkdirTemp("", "conditions")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	contenders := make([]contender, len(o.contenders))
	for i, name := range o.contenders {
		if contenders[i], err = newContender(ctx, name, temp); err != nil {
			return err
		}
	}
	failed := 0
	for row := range start(ctx, o, rows, contenders) {
		if !row.report(out) {
			failed++
		}
	}
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	if failed > 0 {
		return fmt.Errorf("%s falls short in %d of %d rows, with -seed %d",
			o.contenders[0], failed, len(rows), o.seed)
	}
	return nil
}

// choose returns the indexes of the rows whose names match pattern.
func choose(pattern string) (rows []int, err error) {
	names, err := regexp.Compile(pattern)
	if err != nil {
		return nil, err
	}
	for i, r := range conditions.Table {
		if names.MatchString(r.Name()) {
			rows = append(rows, i)
		}
	}
	if len(rows) == 0 {
		return nil, fmt.Errorf("no row matches %q", pattern)
	}
	return rows, nil
}

// A rowRun is a row whose cells are running. The slices have an element for each contender.
type rowRun struct {
	row        conditions.Row
	contenders []contender
	running    sync.WaitGroup
	cells      []*conditions.Cell
	errs       []error
}

// start runs the cells of rows, one on each processor, or in real time one after another.
func start(ctx context.Context, o options, rows []int, contenders []contender) <-chan *rowRun {
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	if o.realTime {
		slots = make(chan struct{}, 1)
	}
	started := make(chan *rowRun, len(rows))
	go func() {
		defer close(started)
		for _, row := range rows {
			if ctx.Err() != nil {
				return
			}
			r := &rowRun{row: conditions.Table[row], contenders: contenders}
			r.cells, r.errs = make([]*conditions.Cell, len(contenders)), make([]error, len(contenders))
			for i, c := range contenders {
				slots <- struct{}{}
				r.running.Go(func() {
					defer func() { <-slots }()
					j := job{Row: row, Seed: o.seed, Plain: c.name == plain, RealTime: o.realTime}
					r.cells[i], r.errs[i] = j.runIn(ctx, c.program)
				})
			}
			started <- r
		}
	}()
	return started
}

// report waits for the cells, prints them, and reports whether the first is good enough.
func (r *rowRun) report(out io.Writer) (ok bool) {
	r.running.Wait()
	fmt.Fprintln(out, r.row.Name())
	var results []result
	var faults []string
	for i, c := range r.contenders {
		if r.errs[i] != nil {
			faults = append(faults, fmt.Sprintf("%s did not finish: %v", c.name, r.errs[i]))
		} else if r.cells[i] != nil {
			fmt.Fprintf(out, "\t%-10s %v\n", c.name, r.cells[i])
			results = append(results, result{Cell: *r.cells[i], name: c.name})
		}
	}
	if r.cells[0] != nil {
		faults = append(faults, judge(r.row, *r.cells[0], results[1:])...)
	}
	for _, fault := range faults {
		fmt.Fprintln(out, "\tFAIL:", fault)
	}
	return len(faults) == 0
}
