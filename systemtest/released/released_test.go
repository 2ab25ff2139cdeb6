// Package released compares this version with the last release, as their users see it.
package released

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// release is the commit of the last release.
const release = "4c8d6116364c"

// A decision is a difference that is meant. It goes when release moves on.
type decision struct {
	cells    string // a pattern of who calls what, in which state of the lock
	was, now string // patterns of the answers
	line     string // in CHANGELOG.md, which names it
}

var decisions = []decision{
	{"three goroutines at once, (Try|WithRetry)", "", "",
		"- Goroutines that try one lock at the same time wait for the same answer of Redis."},
	{"three goroutines at once, ", " !$", "[^!]$",
		"- Goroutines that wait for one lock together log a trouble once."},
}

// TestPlainUseOfTheRelease compares the last release with the matrix of plain use of this
// version.
func TestPlainUseOfTheRelease(t *testing.T) {
	changelog := read(t, "../../CHANGELOG.md")
	used := make([]bool, len(decisions))
	for _, d := range differences(t) {
		cell, was, now := d[1], d[2], d[3]
		i := slices.IndexFunc(decisions, func(d decision) bool {
			return matches(d.cells, cell) && matches(d.was, was) && matches(d.now, now)
		})
		if i < 0 {
			t.Errorf("%s: the last release answers %q, and this version %q. If that is meant, "+
				"CHANGELOG.md names it, and a decision of this test does.", cell, was, now)
			continue
		}
		used[i] = true
	}
	for i, d := range decisions {
		if !used[i] {
			t.Errorf("no difference needs this decision: %s", d.line)
		}
		if !strings.Contains(changelog, d.line+"\n") {
			t.Errorf("CHANGELOG.md does not have this line: %s", d.line)
		}
	}
}

func matches(pattern, text string) bool { return regexp.MustCompile(pattern).MatchString(text) }

// program has the last release fill in today's matrix of plain use.
const program = `
set -e
git -C ../.. archive "$0" | tar -x -C "$1"
cp ../../go.mod ../../go.sum "$1"
tests=internal/test/contract
mkdir -p "$1/$tests/testdata"
cp ../../$tests/plain*_test.go "$1/$tests"
cp ../../$tests/testdata/plain.txt "$1/$tests/testdata"
cd "$1"
sed -i s,internal/test/,internal/, $tests/*.go
unset WARLOCK_REDIS_SERVER WARLOCK_PLAIN_USE
GOWORK=off go test -v -run '^TestPlainUse$' ./$tests
`

// differences returns the cells in which the last release differs, with both answers.
func differences(t *testing.T) [][]string {
	t.Helper()
	needCommit(t, release)
	out, err := exec.CommandContext(t.Context(), "sh", "-c", program, release, t.TempDir()).CombinedOutput()
	if !strings.Contains(string(out), "\n--- FAIL: TestPlainUse ") {
		t.Fatalf("the test of plain use finds no difference, or does not run: %v\n%s", err, out)
	}
	return regexp.MustCompile(`Keyed: (.*): "(.*)", not "(.*)" as in`).FindAllStringSubmatch(string(out), -1)
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// needCommit skips the test in a checkout without that commit.
func needCommit(t *testing.T, commit string) {
	t.Helper()
	if err := exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run(); err != nil {
		t.Skipf("the history of this checkout has no commit %s (%v): fetch all of it", commit, err)
	}
}
