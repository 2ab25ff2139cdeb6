package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"
)

// A worker is a child process that increments the counter.
type worker struct {
	cmd *exec.Cmd
	in  io.Closer // stdin; closing it starts the work
	out *json.Decoder
}

// An update is a message from a worker, or an error reading one.
type update struct {
	worker int
	message
	err error
}

// supervise runs the workers, shows their progress, and returns their
// measurements. All workers have exited when it returns.
func supervise(ctx context.Context, j job, procs int, stderr io.Writer) (*result, error) {
	ctx, cancel := context.WithCancel(ctx)
	workers, err := startAll(ctx, j, procs, stderr)
	defer func() {
		cancel()
		for _, w := range workers {
			_ = w.cmd.Wait() // any failure was already reported, or caused by cancel
		}
	}()
	if err != nil {
		return nil, err
	}
	updates := make(chan update)
	for i, w := range workers {
		go w.listen(ctx, i, updates)
	}
	if err := await(ctx, updates, procs, func(update) bool { return true }); err != nil {
		return nil, err
	}
	began := time.Now()
	for _, w := range workers {
		if err := w.in.Close(); err != nil {
			return nil, err
		}
	}
	r := &result{expected: procs * j.Increments}
	p := newProgress(stderr, r.expected, procs)
	defer p.end()
	err = await(ctx, updates, procs, func(n update) bool {
		p.show(n.worker, n.Done)
		return r.add(n)
	})
	r.took = time.Since(began)
	return r, err
}

// startAll starts procs workers. On error it also returns the ones already started.
func startAll(ctx context.Context, j job, procs int, stderr io.Writer) ([]*worker, error) {
	workers := make([]*worker, 0, procs)
	for range procs {
		w, err := start(ctx, j, stderr)
		if err != nil {
			return workers, fmt.Errorf("starting a process: %w", err)
		}
		workers = append(workers, w)
	}
	return workers, nil
}

// add merges a worker's final message into r, and reports whether n was final.
func (r *result) add(n update) (last bool) {
	if n.Final == nil {
		return false
	}
	r.waits = append(r.waits, n.Final.Waits...)
	r.fence = max(r.fence, n.Final.Fence)
	return true
}

func start(ctx context.Context, j job, stderr io.Writer) (*worker, error) {
	text, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self)
	cmd.Env = append(os.Environ(), jobVar+"="+string(text))
	cmd.Stderr = stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &worker{cmd: cmd, in: in, out: json.NewDecoder(out)}, cmd.Start()
}

// listen forwards the worker's messages to updates, up to the final one.
func (w *worker) listen(ctx context.Context, i int, updates chan<- update) {
	for {
		n := update{worker: i}
		n.err = w.out.Decode(&n.message)
		select {
		case updates <- n:
		case <-ctx.Done():
			return
		}
		if n.err != nil || n.Final != nil {
			return
		}
	}
}

// await calls handle with each update until it has returned true procs times.
func await(ctx context.Context, updates <-chan update, procs int, handle func(update) bool) error {
	for procs > 0 {
		select {
		case n := <-updates:
			if errors.Is(n.err, io.EOF) {
				return fmt.Errorf("process %d exited early", n.worker+1)
			}
			if n.err != nil {
				return fmt.Errorf("process %d: %w", n.worker+1, n.err)
			}
			if handle(n) {
				procs--
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
