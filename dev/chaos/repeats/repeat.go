package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	serverVar    = "WARLOCK_REDIS_SERVER"
	longTests    = "WARLOCK_LONG_TESTS=1"
	freshJitter  = "WARLOCK_FRESH_JITTER=1"
	batchTime    = 500 * time.Millisecond // long enough to pay for starting a process
	batchTimeout = 5 * time.Minute        // a batch that takes longer has hung
)

// cpuCounts are the values of -cpu, each of which favors other orders of goroutines.
var cpuCounts = []int{1, 2, 4}

// A test is a test function, and the result of its runs so far.
type test struct {
	name   string
	pkg    string // relative to the module's root
	dir    string
	binary string
	server string // value of serverVar

	runs    int
	turn    int // in cpuCounts
	spent   time.Duration
	failure error // with the output of the failed run
}

// repeat runs batches, one per CPU, until end or until no test is left. It lets the last batches
// finish, so that a test that hangs is not mistaken for one that ran out of time.
func repeat(ctx context.Context, tests []*test, end time.Time) {
	q := new(queue)
	for _, i := range rand.Perm(len(tests)) { // a short search may not reach every test
		tests[i].turn = rand.N(len(cpuCounts)) // a slow test may run only once
		q.push(tests[i])
	}
	var workers sync.WaitGroup
	for range runtime.NumCPU() {
		workers.Go(func() {
			for t := q.pop(); t != nil && time.Now().Before(end); t = q.pop() {
				if t.runBatch(ctx) {
					q.push(t)
				}
			}
		})
	}
	workers.Wait()
}

// runBatch repeats t for about batchTime, and reports whether it should run again.
func (t *test) runBatch(ctx context.Context) (again bool) {
	count := 1
	if t.runs > 0 {
		count += int(batchTime * time.Duration(t.runs) / t.spent)
	}
	cpus := cpuCounts[t.turn%len(cpuCounts)]
	t.turn++
	cmd := exec.CommandContext(ctx, t.binary, "-test.v", "-test.failfast",
		"-test.run=^"+t.name+"$", fmt.Sprint("-test.count=", count),
		fmt.Sprint("-test.cpu=", cpus), fmt.Sprint("-test.timeout=", batchTimeout))
	cmd.Dir = t.dir
	cmd.Env = append(os.Environ(), serverVar+"="+t.server, longTests, freshJitter)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // or Ctrl-C would look like a failure
	began := time.Now()
	out, err := cmd.CombinedOutput()
	t.spent += time.Since(began)
	return ctx.Err() == nil && t.record(string(out), err)
}

// record takes the result of a batch, and reports whether t should run again.
func (t *test) record(out string, err error) (again bool) {
	runs := strings.Split(out, "=== RUN   "+t.name+"\n")
	switch {
	case err != nil:
		t.runs += max(len(runs)-1, 1)
		t.failure = fmt.Errorf("%s: %w\n%s", t.name, err, runs[len(runs)-1])
		return false
	case t.server == "" && strings.Contains(out, "--- SKIP: "): // t, or one of its subtests
		t.server = "redis-server"
		return true
	case strings.Contains(out, "--- PASS: "+t.name+" "):
		t.runs += len(runs) - 1
		return true
	}
	return false
}

// replayCommand returns a command that is likely to make t fail again.
func (t *test) replayCommand() string {
	command := fmt.Sprintf("go run ./repeats -run '^%s$'", t.name)
	if t.server != "" {
		return fmt.Sprintf("%s='%s' %s", serverVar, t.server, command)
	}
	return command
}

// A queue holds the tests that are not running.
type queue struct {
	mu    sync.Mutex // guards tests
	tests []*test    // sorted by time spent
}

func (q *queue) push(t *test) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.tests = append(q.tests, t)
	slices.SortStableFunc(q.tests, func(a, b *test) int { return cmp.Compare(a.spent, b.spent) })
}

// pop removes the test that has had the least time, or returns nil.
func (q *queue) pop() *test {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.tests) == 0 {
		return nil
	}
	t := q.tests[0]
	q.tests = q.tests[1:]
	return t
}
