package released

import (
	"maps"
	"os/exec"
	"strconv"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// build builds the worker in the folder $1, with the library of commit $0 or of this checkout.
const build = `
set -e
if [ "$0" = today ]; then exec go build -trimpath -buildvcs=false -o "$1/run" ./testdata/worker; fi
git -C ../.. archive "$0" | tar -x -C "$1"
cp -r testdata/worker ../../go.mod ../../go.sum "$1" # these dependencies are compiled already
cd "$1"
[ -d internal/quorum ] || rm worker/quorum.go
[ -f semaphore.go ] || rm worker/permits.go
[ -f acquire.go ] || rm worker/acquire.go
GOWORK=off go build -trimpath -buildvcs=false -o run ./worker
`

// A command starts a worker.
type command struct {
	path    string
	permits string // the API by which it takes permits; empty: it takes locks
}

// Processes of each release since 0.1.0, and of this version, read and write under one lock.
// No two hold it at once, tokens rise, and each process gets its turns. Those that have
// semaphores share one, and never exceed its limit.
func TestPromiseARolloutSharesLocks(t *testing.T) {
	t.Parallel()
	const withoutQuorums = "0ff5970"
	programs := make(map[string]command)
	for _, version := range []string{withoutQuorums, "2f313a0", "4c8d611", release, "today"} {
		if version != "today" {
			needCommit(t, version)
		}
		dir := t.TempDir()
		if out, err := exec.Command("sh", "-c", build, version, dir).CombinedOutput(); err != nil {
			t.Fatalf("the worker of %s: %v\n%s", version, err, out)
		}
		programs[version] = command{path: dir + "/run"}
	}
	// The ttl is longer than the test waits, so a lease that nobody releases fails it.
	t.Run("server", func(t *testing.T) {
		takeTurns(t, programs, redistest.Start(t), "10m", redistest.Start(t).Addr)
	})
	t.Run("permits", func(t *testing.T) {
		takeTurns(t, map[string]command{
			release + " Semaphore": {programs[release].path, "Semaphore"},
			"today Semaphore":      {programs["today"].path, "Semaphore"},
			"today Acquire":        {programs["today"].path, "Acquire"},
		}, redistest.Start(t), "10m", redistest.Start(t).Addr)
	})
	// Released versions may leave a vote behind until it expires. The workers' checks hold
	// whenever a lease expires, so the ttl can be short.
	t.Run("quorum", func(t *testing.T) {
		programs := maps.Clone(programs)
		delete(programs, withoutQuorums)
		ledger, last := redistest.Start(t), redistest.Start(t)
		args := []string{"10s", redistest.Start(t).Addr, redistest.Start(t).Addr, last.Addr}
		takeTurns(t, programs, ledger, args...)
		last.Kill()
		takeTurns(t, programs, ledger, args...)
	})
}

// takeTurns runs two workers of each program, until each has had 20 turns while all are running.
func takeTurns(
	t *testing.T, programs map[string]command, ledger *redistest.Server, args ...string,
) {
	workers := make(map[string]*child.Process)
	for version, program := range programs {
		for _, name := range []string{version + " a", version + " b"} {
			cmd := exec.Command(program.path, append([]string{name, ledger.Addr}, args...)...)
			cmd.Env = append(cmd.Environ(), "WORKER_PERMITS="+program.permits)
			workers[name] = child.Start(t, cmd)
		}
	}
	turns := func(name string) int { n, _ := strconv.Atoi(ledger.Get(name)); return n }
	for _, more := range []int{1, 20} {
		want := make(map[string]int)
		for name := range workers {
			want[name] = turns(name) + more
		}
		for name, w := range workers {
			redistest.Eventually(t, func() bool { return w.Exited() || turns(name) >= want[name] },
				"%s has its turns", name)
		}
	}
	for name, w := range workers {
		if w.Exited() {
			t.Errorf("%s has exited early", name)
		}
		w.CloseInput()
	}
	for _, w := range workers {
		w.WantExit(0)
	}
}
