package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// workers manages the worker processes of a run, one per slot.
type workers struct {
	testbed  *testbed
	program  string // path of this executable
	recorder *checker.Recorder
	newJob   func(process, slot int) *job
	running  []*workerProcess // by slot

	mu       sync.Mutex // guards problems
	problems []string   // unexpected worker behavior
}

// A workerProcess is the parent's handle on a worker.
type workerProcess struct {
	number int
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stderr bytes.Buffer

	killed bool          // killed on purpose; guarded by workers.mu
	ended  chan struct{} // closed after the worker's last message
	gone   chan struct{} // closed after the process exits
	done   chan struct{} // receives a value for each step that the worker has completed
	left   *leaks        // set before ended is closed
}

// start starts a worker in a slot.
func (ws *workers) start(slot int) {
	number := ws.recorder.Start(slot, now())
	text, err := json.Marshal(ws.newJob(number, slot))
	ws.testbed.must(err)
	p := &workerProcess{number: number, ended: make(chan struct{}), gone: make(chan struct{})}
	p.done = make(chan struct{}, maxPendingSteps)
	p.cmd = exec.Command(ws.program)
	p.cmd.Env = append(os.Environ(), jobVar+"="+string(text))
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p.cmd.Stderr = &p.stderr
	p.stdin, err = p.cmd.StdinPipe()
	ws.testbed.must(err)
	out, err := p.cmd.StdoutPipe()
	ws.testbed.must(err)
	ws.testbed.must(p.cmd.Start())
	ws.running[slot] = p
	go ws.record(p, out) // ends with the process
}

// record records a worker's messages until it exits.
func (ws *workers) record(p *workerProcess, out io.Reader) {
	defer close(p.gone)
	messages := json.NewDecoder(out)
	for {
		var m message
		if messages.Decode(&m) != nil {
			break
		}
		switch {
		case m.Op != nil:
			ws.recorder.Op(m.Op)
		case m.Request != nil:
			ws.recorder.Request(m.Request)
		case m.Done:
			p.done <- struct{}{}
		case m.Problem != "":
			ws.addProblem("worker %d: %s", p.number, m.Problem)
		case m.Left != nil:
			p.left = m.Left
			close(p.ended)
		}
	}
	err := p.cmd.Wait()
	ws.recorder.End(p.number, now())
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if err != nil && !p.killed {
		ws.addProblemLocked("worker %d: %v\n%s", p.number, err, p.stderr.Bytes())
	}
}

// kill ends the worker of a slot with SIGKILL.
func (ws *workers) kill(slot int) {
	p := ws.running[slot]
	ws.markKilled(p)
	ws.recorder.End(p.number, now())
	_ = p.cmd.Process.Kill() // fails if it has already exited, which record handles
	<-p.gone
}

// markKilled keeps record from reporting p's exit as a problem.
func (ws *workers) markKilled(p *workerProcess) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	p.killed = true
}

// signal sends a signal to the worker of a slot.
func (ws *workers) signal(slot int, s syscall.Signal) {
	_ = ws.running[slot].cmd.Process.Signal(s) // fails as in kill
}

// maxPendingSteps is how many steps may have begun without a call of await.
const maxPendingSteps = 2

// begin makes every worker begin a step.
func (ws *workers) begin(s step) {
	for _, p := range ws.running {
		_, _ = fmt.Fprintln(p.stdin, s) // fails if the process has ended
	}
}

// await waits until every worker has completed one more step, or ctx ends. Workers that hang are
// killed and reported.
func (ws *workers) await(ctx context.Context) {
	for _, p := range ws.running {
		select {
		case <-p.done:
		case <-p.gone:
		case <-ctx.Done():
		case <-time.After(redistest.HangTimeout):
			ws.killStuck(p)
		}
	}
}

// finish stops every worker's load and waits for it to end. Workers that take
// longer than limit are killed and reported.
func (ws *workers) finish(limit time.Duration) {
	ws.begin(stepStop)
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for _, p := range ws.running {
		select {
		case <-p.ended:
			ws.recordLeaks(p)
		case <-p.gone:
		case <-ctx.Done():
			ws.killStuck(p)
		}
	}
}

// killStuck kills a hung worker and reports its goroutine dump.
func (ws *workers) killStuck(p *workerProcess) {
	ws.markKilled(p)
	_ = p.cmd.Process.Signal(syscall.SIGQUIT)
	select {
	case <-p.gone:
	case <-time.After(5 * time.Second):
		_ = p.cmd.Process.Kill()
		<-p.gone
	}
	ws.addProblem("worker %d did not finish:\n%s", p.number, p.stderr.Bytes())
}

// recordLeaks reports what a worker leaked.
func (ws *workers) recordLeaks(p *workerProcess) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if p.left.Goroutines != "" {
		ws.addProblemLocked("worker %d leaked goroutines:\n%s", p.number, p.left.Goroutines)
	}
	if p.left.IDs > 0 {
		ws.addProblemLocked("worker %d: its Keyed has %d IDs in use", p.number, p.left.IDs)
	}
}

func (ws *workers) addProblem(format string, args ...any) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.addProblemLocked(format, args...)
}

func (ws *workers) addProblemLocked(format string, args ...any) {
	ws.problems = append(ws.problems, fmt.Sprintf(format, args...))
}

// wait closes the workers' input and waits for them to exit.
func (ws *workers) wait() {
	for _, p := range ws.running {
		_ = p.stdin.Close()
	}
	for _, p := range ws.running {
		<-p.gone
	}
}

func (ws *workers) killAll() {
	for slot, p := range ws.running {
		if p != nil {
			ws.kill(slot)
		}
	}
}

// violations returns the recorded problems as violations.
func (ws *workers) violations() []checker.Violation {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	f := &checker.Findings{Checker: "workers"}
	for _, what := range ws.problems {
		f.Add(checker.AllKeys, "%s", what)
	}
	return f.Violations
}
