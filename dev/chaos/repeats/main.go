// Command repeats looks for tests of the library that fail by chance. Virtual time does not order
// what happens at one instant, so it repeats the tests while it stalls goroutines at random.
//
// Usage:
//
//	go run ./repeats [-for duration] [-run regexp] [-v]
//
// Every test gets about the same time, so cheap ones run most often. A test that is skipped on
// miniredis, even in part, runs on redis-server.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

const library = "github.com/warlock-go/warlock"

var (
	budget  = flag.Duration("for", 20*time.Minute, "start no test after this time; builds count")
	only    = flag.String("run", "", "only the tests whose names match this `regexp`")
	verbose = flag.Bool("v", false, "print the number of runs of each test")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "repeats:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	end := time.Now().Add(*budget)
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: all settings are flags, see -help", flag.Arg(0))
	}
	pattern, err := regexp.Compile(*only)
	if err != nil {
		return fmt.Errorf("-run: %w", err)
	}
	root, err := goCommand(ctx, ".", "list", "-m", "-f", "{{.Dir}}", library)
	if err != nil {
		return err
	}
	temp, err := os.MkdirTemp("", "repeats")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)
	tests, err := buildTests(ctx, root, temp)
	if err != nil {
		return err
	}
	tests = slices.DeleteFunc(tests, func(t *test) bool { return !pattern.MatchString(t.name) })
	repeat(ctx, tests, end)
	return errors.Join(report(os.Stdout, tests), context.Cause(ctx))
}

// goCommand runs the go command in dir, and returns its output.
func goCommand(ctx context.Context, dir string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(out)), nil
}

// report prints the output of the failed tests, and the totals. Its error says how to replay them.
func report(w io.Writer, tests []*test) error {
	var errs []error
	var runs, ran int
	for _, t := range tests {
		runs += t.runs
		ran += min(t.runs, 1)
		if *verbose {
			fmt.Fprintf(w, "%6d runs  %s %s\n", t.runs, t.pkg, t.name)
		}
		if t.failure != nil {
			fmt.Fprintln(w, t.failure)
			errs = append(errs, fmt.Errorf(
				"%s of %s failed in run %d; to replay, in dev/chaos:\n\t%s",
				t.name, t.pkg, t.runs, t.replayCommand()))
		}
	}
	fmt.Fprintf(w, "%d runs of %d tests: %d tests failed, %d more did not run\n",
		runs, ran, len(errs), len(tests)-ran)
	if runs == 0 {
		return errors.New("no test ran: check -run, or raise -for")
	}
	return errors.Join(errs...)
}
