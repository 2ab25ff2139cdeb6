package released

import (
	"maps"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// build builds the worker in directory $1, against the library at commit $0 or in this checkout.
const build = `
set -e
if [ "$0" = today ]; then exec go build -trimpath -buildvcs=false -o "$1/run" ./testdata/worker; fi
git -C ../../.. archive "$0" | tar -x -C "$1"
cp -r testdata/worker ../../../go.mod ../../../go.sum "$1" # dependencies that are compiled already
cd "$1"
[ -d internal/quorum ] || rm worker/quorum.go
[ -f semaphore.go ] || rm worker/permits.go
[ -f acquire.go ] || rm worker/acquire.go
GOWORK=off go build -trimpath -buildvcs=false -o run ./worker
`

type command struct {
	path    string
	permits string // the API used to acquire permits, or "" to acquire locks
}

// Processes built from every release since 0.1.0 and from this version share one
// read-write lock. Exclusion holds, tokens increase, and every process makes
// progress. Versions with semaphores also share one and never exceed its limit.
func TestPromiseARolloutSharesLocks(t *testing.T) {
	t.Parallel()
	const withoutQuorums = "0ff5970"
	programs := make(map[string]command)
	versions := []string{
		withoutQuorums, "2f313a0", "4c8d611", "783923d", "d9a6384", "db33777", "4e76bdd5", release,
		"today",
	}
	for _, version := range versions {
		if version != "today" {
			needCommit(t, version)
		}
		dir := t.TempDir()
		if out, err := exec.Command("sh", "-c", build, version, dir).CombinedOutput(); err != nil {
			t.Fatalf("building the worker for %s: %v\n%s", version, err, out)
		}
		programs[version] = command{path: dir + "/run"}
	}
	// The TTL exceeds the test's timeout, so a lease that is never released fails the test.
	t.Run("server", func(t *testing.T) {
		runWorkers(t, programs, redistest.Start(t), "10m", redistest.Start(t).Addr)
	})
	t.Run("permits", func(t *testing.T) {
		runWorkers(t, map[string]command{
			release + " Semaphore": {programs[release].path, "Semaphore"},
			"783923d Semaphore":    {programs["783923d"].path, "Semaphore"},
			"today Semaphore":      {programs["today"].path, "Semaphore"},
			"today Acquire":        {programs["today"].path, "Acquire"},
		}, redistest.Start(t), "10m", redistest.Start(t).Addr)
	})
	// Released versions may leave a vote behind until it expires. The workers'
	// checks tolerate expired leases, so the TTL can be short.
	t.Run("quorum", func(t *testing.T) {
		programs := maps.Clone(programs)
		delete(programs, withoutQuorums)
		ledger, last := redistest.Start(t), redistest.Start(t)
		args := []string{"10s", redistest.Start(t).Addr, redistest.Start(t).Addr, last.Addr}
		runWorkers(t, programs, ledger, args...)
		last.Kill()
		runWorkers(t, programs, ledger, args...)
	})
}

// runWorkers runs two workers per program until each has locked 20 times while all are running.
func runWorkers(
	t *testing.T, programs map[string]command, ledger *redistest.Server, args ...string,
) {
	workers := make(map[string]*child.Process)
	for version, program := range programs {
		for _, name := range []string{version + " a", version + " b"} {
			cmd := exec.Command(program.path, append([]string{name, ledger.Addr}, args...)...)
			cmd.Env = append(cmd.Environ(), "WORKER_PERMITS="+program.permits)
			if strings.HasPrefix(name, "today") && strings.HasSuffix(name, "b") {
				cmd.Env = append(cmd.Env, "WORKER_DEADLINES=1") // the others' scripts must skip it
			}
			workers[name] = child.Start(t, cmd)
		}
	}
	acquisitions := func(name string) int { n, _ := strconv.Atoi(ledger.Get(name)); return n }
	for _, more := range []int{1, 20} {
		want := make(map[string]int)
		for name := range workers {
			want[name] = acquisitions(name) + more
		}
		for name, w := range workers {
			redistest.Eventually(t, func() bool { return w.Exited() || acquisitions(name) >= want[name] },
				"%s makes progress", name)
		}
	}
	for name, w := range workers {
		if w.Exited() {
			t.Errorf("%s exited early", name)
		}
		w.CloseInput()
	}
	for _, w := range workers {
		w.WantExit(0)
	}
}
