// Command mutants checks that the tests notice defects. It breaks the library one line at a
// time, in a copy of the file, and runs the test that killers.txt names for that mutant.
//
// Usage:
//
//	go run ./mutants [-search] [part of a mutant's name ...]
//
// With -search, it replaces each killer that is missing or does not kill, and updates killers.txt.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

var (
	search = flag.Bool("search", false, "replace killers that do not kill, and update killers.txt")
	limit  = flag.Duration("for", 5*time.Minute, "with -search: the longest search for one mutant")
	stale  = flag.Bool("stale", false, "only the mutants whose killers do not exist")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, flag.Args())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// run checks the mutants whose names contain one of parts, or all if there are no parts.
func run(ctx context.Context, parts []string) error {
	r, err := loadRepo(ctx)
	if err != nil {
		return err
	}
	chosen, err := choose(r, parts)
	if err != nil {
		return err
	}
	if r.temp, err = os.MkdirTemp("", "mutants"); err != nil {
		return err
	}
	defer os.RemoveAll(r.temp)
	failed := checkAll(ctx, r, chosen)
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted")
	case failed > 0:
		return fmt.Errorf("%d of %d mutants were not killed", failed, len(chosen))
	}
	return nil
}

// checkAll checks the chosen mutants, and returns how many were not killed.
func checkAll(ctx context.Context, r *repo, chosen []*mutant) int {
	workers := runtime.GOMAXPROCS(0)
	if *search {
		workers = 1 // a search has a time limit, and writes r.killers
	}
	slots := make(chan struct{}, workers)
	var wg sync.WaitGroup
	var failed atomic.Int32
	for _, m := range chosen {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		wg.Go(func() {
			defer func() { <-slots }()
			if err := check(ctx, r, m); err != nil && ctx.Err() == nil {
				failed.Add(1)
				fmt.Printf("FAIL  %s: %v\n      To replay: go run ./mutants %[1]q\n", m.name, err)
			}
		})
	}
	wg.Wait()
	return int(failed.Load())
}

// choose returns the mutants that the arguments select.
func choose(r *repo, parts []string) (chosen []*mutant, err error) {
	for i, m := range mutants {
		named := slices.ContainsFunc(parts, func(p string) bool { return strings.Contains(m.name, p) })
		if (named || len(parts) == 0) && !(*stale && r.has(r.killers[m.name])) {
			chosen = append(chosen, &mutants[i])
		}
	}
	if len(chosen) == 0 && !*stale {
		return nil, fmt.Errorf("no mutant has any of %q in its name", parts)
	}
	return chosen, nil
}

// check prints the killer of m, or returns why it has none.
func check(ctx context.Context, r *repo, m *mutant) error {
	began := time.Now()
	mutated, err := newVariant(r, m)
	if err != nil {
		return err
	}
	defer mutated.remove()
	if err := kill(ctx, m, mutated); err != nil {
		return err
	}
	cost := fmt.Sprintf("%.0f s", time.Since(began).Seconds())
	if mutated.rebuilt.Load() {
		cost += ", full build"
	}
	fmt.Printf("ok    %s: %s (%s)\n", m.name, r.killers[m.name], cost)
	return nil
}

// kill returns nil if the recorded killer of m kills it, or if -search finds another.
func kill(ctx context.Context, m *mutant, mutated *variant) error {
	r := mutated.repo
	original, err := r.original(m)
	if err != nil {
		return err
	}
	recorded := r.killers[m.name]
	if r.has(recorded) {
		err = kills(ctx, recorded, original, mutated, 2) // one failure may be chance
	} else {
		err = fmt.Errorf("there is no test %q; -search looks for another", recorded)
	}
	if err == nil || !*search || errors.Is(err, errBuild) {
		return err
	}
	found, err := findKiller(ctx, m, original, mutated)
	if err != nil {
		return err
	}
	return r.record(m, found)
}

// kills returns nil if t fails with the mutant so many times in a row, and passes without it.
func kills(ctx context.Context, t test, original, mutated *variant, times int) error {
	for range times {
		if err := mutated.expect(ctx, t, failed); err != nil {
			return fmt.Errorf("with the mutant, %w", err)
		}
	}
	if err := original.expectPass(ctx, t); err != nil {
		return fmt.Errorf("without the mutant, %w", err)
	}
	return nil
}
