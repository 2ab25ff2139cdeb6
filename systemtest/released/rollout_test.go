package released

import (
	"cmp"
	"fmt"
	"maps"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// build builds the worker with the library of a commit, or of this checkout, in a folder.
const build = `
set -e
if [ "$0" = today ]; then exec go build -o "$1/run" ./testdata/worker; fi
git -C ../.. archive "$0" | tar -x -C "$1"
cp -r testdata/worker ../../go.mod ../../go.sum "$1" # these dependencies are compiled already
cd "$1"
[ -d internal/quorum ] || rm worker/quorum.go
GOWORK=off go build -o run ./worker
`

// Processes of each release since 0.1.0, and of this version, read and write under one lock. No
// two hold it at once, tokens rise, and each process gets its turns. A server of the quorum dies
// meanwhile.
func TestPromiseARolloutSharesLocks(t *testing.T) {
	const withoutQuorums = "0ff5970"
	programs := make(map[string]string)
	for _, version := range []string{withoutQuorums, "2f313a0", "4c8d611", "783923d", "today"} {
		if version != "today" {
			needCommit(t, version)
		}
		dir := t.TempDir()
		if out, err := exec.Command("sh", "-c", build, version, dir).CombinedOutput(); err != nil {
			t.Fatalf("the worker of %s: %v\n%s", version, err, out)
		}
		programs[version+" a"], programs[version+" b"] = dir+"/run", dir+"/run"
	}
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			var servers []*redistest.Server // the ledger comes first
			var addrs []string
			for range 1 + n {
				s := redistest.Start(t)
				servers, addrs = append(servers, s), append(addrs, s.Addr)
			}
			programs := maps.Clone(programs)
			maps.DeleteFunc(programs, func(name, _ string) bool {
				return n > 1 && strings.HasPrefix(name, withoutQuorums)
			})
			for name, program := range programs {
				start(t, program, append([]string{name}, addrs...))
			}
			awaitTurns(t, servers[0], programs)
			if n > 1 {
				servers[n].Kill()
				awaitTurns(t, servers[0], programs)
			}
		})
	}
}

// start runs a worker until the test ends. The test fails if the worker does.
func start(t *testing.T, program string, args []string) {
	t.Helper()
	var out strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stderr = &out
	in, err := cmd.StdinPipe()
	if err = cmp.Or(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = in.Close()
		defer time.AfterFunc(redistest.Patience, func() { _ = cmd.Process.Kill() }).Stop()
		if err := cmd.Wait(); err != nil {
			t.Errorf("%s: %v\n%s", args[0], err, &out)
		}
	})
}

// awaitTurns waits until each worker has had more turns.
func awaitTurns(t *testing.T, ledger *redistest.Server, workers map[string]string) {
	t.Helper()
	const more = 20
	for name := range workers {
		turns := func() int { n, _ := strconv.Atoi(ledger.Get(name)); return n } // 0: none yet
		want := turns() + more
		redistest.Eventually(t, func() bool { return turns() >= want }, "%s has its turns", name)
		t.Logf("%s has had %d turns", name, turns())
	}
}
