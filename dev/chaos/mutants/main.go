// Command mutants checks that the tests notice defects. It breaks the library one line at a
// time, in a copy of the file, and runs the test that must then fail.
//
// Usage:
//
//	go run ./mutants [part of a mutant's name ...]
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

const library = "github.com/warlock-go/warlock"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// run checks the mutants whose names contain one of parts, or all if there are no parts.
func run(ctx context.Context, parts []string) error {
	chosen := slices.DeleteFunc(slices.Clone(mutants), func(m mutant) bool {
		inName := func(part string) bool { return strings.Contains(m.name, part) }
		return len(parts) > 0 && !slices.ContainsFunc(parts, inName)
	})
	if len(chosen) == 0 {
		return fmt.Errorf("no mutant has any of %q in its name", parts)
	}
	root, err := libraryDir(ctx)
	if err != nil {
		return err
	}
	survivors := 0
	for _, m := range chosen {
		began := time.Now()
		switch err := check(ctx, root, m); {
		case ctx.Err() != nil:
			return errors.New("interrupted")
		case err != nil:
			survivors++
			fmt.Printf("FAIL  %s: %v\n      To replay: go run ./mutants %[1]q\n", m.name, err)
		default:
			fmt.Printf("ok    %s (%.0f s)\n", m.name, time.Since(began).Seconds())
		}
	}
	if survivors > 0 {
		return fmt.Errorf("%d of %d mutants were not killed", survivors, len(chosen))
	}
	return nil
}

// libraryDir returns the root of the checkout.
func libraryDir(ctx context.Context) (string, error) {
	dir, err := goCommand(ctx, "", "list", "-m", "-f", "{{.Dir}}", library)
	return strings.TrimSpace(dir), err
}

// check returns nil if the killer of m fails with its edits, and passes without them.
func check(ctx context.Context, root string, m mutant) error {
	for range 2 { // one failure may be chance
		if err := expect(ctx, root, m, failed); err != nil {
			return fmt.Errorf("with the mutant, %w", err)
		}
	}
	// This compiles the same packages. So if relink itself breaks the test, that is not a kill.
	m.edits = slices.Clone(m.edits)
	for i, e := range m.edits {
		m.edits[i].new = e.old
	}
	if err := expect(ctx, root, m, passed); err != nil {
		return fmt.Errorf("without the mutant, %w", err)
	}
	return nil
}
