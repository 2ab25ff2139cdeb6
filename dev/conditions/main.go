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
	for _, row := range rows {
		results, err := runRow(ctx, job{Row: row, Seed: o.seed, RealTime: o.realTime}, contenders)
		if err != nil {
			return fmt.Errorf("%s: %w", conditions.Table[row].Name(), err)
		}
		if !report(out, conditions.Table[row], results) {
			failed++
		}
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

// runRow runs j for each contender, and returns the results of those that can run it.
func runRow(ctx context.Context, j job, contenders []contender) (results []result, err error) {
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	if j.RealTime {
		slots = make(chan struct{}, 1)
	}
	cells := make([]*conditions.Cell, len(contenders))
	errs := make([]error, len(contenders))
	var workers sync.WaitGroup
	for i, c := range contenders {
		slots <- struct{}{}
		workers.Go(func() {
			defer func() { <-slots }()
			j := j
			j.Plain = c.name == plain
			if cells[i], errs[i] = j.runIn(ctx, c.program); errs[i] != nil {
				errs[i] = fmt.Errorf("%s: %w", c.name, errs[i])
			}
		})
	}
	workers.Wait()
	for i, cell := range cells {
		if cell != nil {
			results = append(results, result{Cell: *cell, name: contenders[i].name})
		}
	}
	return results, errors.Join(errs...)
}

// report prints a row, and reports whether its first result is good enough.
func report(out io.Writer, r conditions.Row, results []result) (ok bool) {
	fmt.Fprintln(out, r.Name())
	for _, result := range results {
		fmt.Fprintf(out, "\t%-10s %v\n", result.name, result.Cell)
	}
	if len(results) == 0 {
		return true
	}
	faults := judge(r, results[0].Cell, results[1:])
	for _, fault := range faults {
		fmt.Fprintf(out, "\tFAIL: %s %s\n", results[0].name, fault)
	}
	return len(faults) == 0
}
