package main

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Several run at once, but never more than there are permits, and all get their turn.
func TestMaxRuns(t *testing.T) {
	s, dir := redistest.Start(t), t.TempDir()
	var all []*process
	for range 8 {
		all = append(all, start(t, s, "run", "--max", "2", "k", "--", "sh", "-c",
			`mkdir "$0/$$"; ls "$0" | wc -l; sleep 0.01; rmdir "$0/$$"`, dir))
	}
	for _, p := range all {
		p.ends(0)
		if n, err := strconv.Atoi(strings.TrimSpace(p.out.String())); err != nil || n < 1 || n > 2 {
			t.Errorf("a command found this many at work: %s", p.out)
		}
	}
	isFree(t, s, "k")
}

// holding starts a command that holds a permit, and returns it with its ID.
func holding(t *testing.T, s *redistest.Server, owner string, flags ...string) (p *process, id string) {
	t.Helper()
	const script = `echo "$WARLOCK_ID $WARLOCK_FENCE $WARLOCK_KEY"; ` + family
	args := append([]string{"run", "--max", "2", "--owner", owner}, flags...)
	p = start(t, s, append(args, "k", "--", "sh", "-c", script)...)
	p.says("pids: ")
	var fence int64
	var key string
	if _, err := fmt.Sscan(p.out.String(), &id, &fence, &key); err != nil || fence < 1e15 || key != "k" {
		t.Fatalf("the command got %s: %v", p.out, err)
	}
	return p, id
}

func TestPermitsAreTaken(t *testing.T) {
	s := redistest.Start(t)
	a, id := holding(t, s, "web-1", "--ttl", "1500ms")
	b, _ := holding(t, s, "web-2")
	refused := start(t, s, "run", "--max", "2", "--try", "k", "--", "echo", "it ran")
	refused.ends(exitTimeout)
	refused.says(`warlock: lock not acquired (acquire "k"): all permits are held or waited for, one is held by web-`)
	late := start(t, s, "run", "--max", "2", "--wait", "20ms", "b", "k", "--", "echo", "it ran")
	late.ends(exitTimeout)
	late.says(`(acquire "k"): all permits are held or waited for, one is held by web-`)
	isFree(t, s, "b")
	start(t, s, "run", "--max", "2", "--quiet", "--try", "k", "--", "true").ends(exitTimeout)
	start(t, s, "run", "--max", "3", "--try", "k", "--", "true").ends(0)

	start(t, s, "release", "k", id).ends(0) // this permit alone
	start(t, s, "run", "--max", "2", "--try", "k", "--", "true").ends(0)
	a.ends(exitLost)
	a.says("lease lost")
	if holders := status(t, s, "k").Holders; len(holders) != 1 || holders[0].Owner != "web-2" {
		t.Errorf("after the release of one permit, there are %v", holders)
	}
	if err := b.Process.Signal(endSignals["TERM"]); err != nil {
		t.Fatal(err)
	}
	b.ends(128 + int(endSignals["TERM"]))
	isFree(t, s, "k")
}

// The permit of a process that is killed is free after the ttl, and the next waiter has it.
func TestPermitOfTheDead(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	holding(t, s, "web-1")
	const ttl = time.Second
	dead, _ := holding(t, s, "web-2", "--ttl", ttl.String())
	next := start(t, s, "run", "--max", "2", "k", "--", "true")
	waits(t, s, "k", 1)
	if err := dead.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	killed := time.Now()
	next.ends(0)
	if took := time.Since(killed); took > ttl+time.Second { // a busy machine starts a command late
		t.Errorf("the permit was free after %v", took)
	}
}

// A release that Redis does not confirm is reported, and the command has its own status.
func TestPermitIsNotReleased(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	cmd := exec.Command(binary, "run", "--max", "2", "--ttl", "1s", "k", "--",
		"sh", "-c", "echo begins; read line; exit 3")
	cmd.Env = environment(s)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	p := begin(t, cmd)
	p.says("begins")
	s.Kill()
	in.Close()
	p.ends(3)
	p.says(`warlock: release "k": `)
}

func TestSignalWhileWaitingForAPermit(t *testing.T) {
	s := redistest.Start(t)
	defer hold(t, s, "k")()
	p := start(t, s, "run", "--max", "2", "k", "--", "echo", "it ran")
	waits(t, s, "k", 1)
	if err := p.Process.Signal(endSignals["TERM"]); err != nil {
		t.Fatal(err)
	}
	p.ends(128 + int(endSignals["TERM"]))
	waits(t, s, "k", 0)
}
