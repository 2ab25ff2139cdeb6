package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"runtime/debug"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock/internal/test/conditions"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Each cell runs in a process of its own, because a process can link only one version of the
// library, and have only one bubble that exhausts a pool.

// jobVariable has a worker's job, as JSON.
const jobVariable = "WARLOCK_CONDITIONS_JOB"

// A job is one cell to run.
type job struct {
	Row       int // index into conditions.Table
	Seed      uint64
	Contender string // its name
	RealTime  bool
}

// jobTimeout ends a worker whose bubble has deadlocked.
const jobTimeout = 2 * time.Minute

// runIn runs j in a new process of program.
func (j job) runIn(ctx context.Context, program string) (cell conditions.Cell, err error) {
	ctx, cancel := context.WithTimeout(ctx, jobTimeout)
	defer cancel()
	encoded, _ := json.Marshal(j) // cannot fail
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(), jobVariable+"="+string(encoded))
	if !j.RealTime {
		cmd.Env = append(cmd.Env, "GOMAXPROCS=1") // so that runs differ less
	}
	out, err := cmd.CombinedOutput()
	if err == nil {
		line, _, _ := bytes.Cut(out, []byte("\n"))
		err = json.Unmarshal(line, &cell)
	}
	if err != nil {
		return cell, fmt.Errorf("%w\n%s", err, out)
	}
	return cell, nil
}

// work runs the encoded job, prints its cell, and exits. A bubble needs a test.
func work(encoded string) {
	logging.Disable()
	debug.SetGCPercent(400)
	test := testing.InternalTest{Name: "worker", F: func(t *testing.T) {
		var j job
		if err := json.Unmarshal([]byte(encoded), &j); err != nil {
			t.Fatal(err)
		}
		if j.RealTime {
			j.run(t)
		} else {
			redistest.Bubble(t, j.run)
		}
	}}
	all := func(_, _ string) (bool, error) { return true, nil }
	testing.Main(all, []testing.InternalTest{test}, nil, nil)
}

func (j job) run(t *testing.T) {
	contender := conditions.Warlock
	if j.Contender == plain {
		contender = plainClient
	}
	cell := conditions.Run(t, conditions.Table[j.Row], contender, j.Seed)
	if err := json.NewEncoder(os.Stdout).Encode(cell); err != nil {
		t.Error(err)
	}
}
