//go:build unix

package job

import (
	"io"
	"os"
	"testing"
	"time"
)

// pipe returns a pipe that is closed when the test ends.
func pipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.Close()
		w.Close()
	})
	return r, w
}

// A stall delays the goroutine that formats it, as a busy machine does.
type stall string

func (s stall) String() string {
	time.Sleep(50 * time.Millisecond)
	return string(s)
}

func TestSlowWriterLosesNoLine(t *testing.T) {
	r, w := pipe(t)
	g := &guard{pipe: w}
	if err := g.send("deadline %v\n", stall("7")); err != nil {
		t.Error(err)
	}
	g.dismiss()
	if got, _ := io.ReadAll(r); string(got) != "deadline 7\ndone\n" {
		t.Errorf("the guard reads %q", got)
	}
}

// A stopped guard lets its pipe fill up. That must not block the writer or count as its death.
func TestFullPipeDoesNotBlock(t *testing.T) {
	_, w := pipe(t)
	g := &guard{pipe: w}
	for deadline := time.Now(); ; deadline = deadline.Add(time.Second) {
		if !g.setDeadline(deadline) {
			t.Fatal("the guard is reported dead")
		}
		if !g.deadline.Equal(deadline) { // so the next call sends it again
			return
		}
	}
}
