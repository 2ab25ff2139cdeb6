package docs_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// peers are the modules whose code the README points to.
var peers = map[string]string{ // by the start of the link
	"https://github.com/go-redsync/redsync/blob/": "github.com/go-redsync/redsync/v4",
	"https://github.com/bsm/redislock/blob/":      "github.com/bsm/redislock",
	"https://github.com/redis/rueidis/blob/":      "github.com/redis/rueidis",
}

// TestSourcesOfTheTable looks up the lines of the peers' code that the README's
// table points to.
func TestSourcesOfTheTable(t *testing.T) {
	says := map[string]string{ // what stands in those lines, by the link's name
		"rs-wait":    "tries:  32",
		"rs-extend":  "func (m *Mutex) Extend()",
		"rs-until":   "func (m *Mutex) Until()",
		"rs-quorum":  "quorum:        len(r.pools)/2 + 1",
		"rl-wait":    "return NoRetry()",
		"rl-refresh": "func (l *Lock) Refresh(",
		"rl-ttl":     "func (l *Lock) TTL(",
		"ru-wait":    "case <-g.ch:",
		"ru-renew":   "m.script(ctx, extend, key, val, deadline)",
		"ru-lost":    "cancel()",
		"ru-quorum":  "KeyMajority int32",
	}
	readme, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	links := regexp.MustCompile(`(?m)^\[(r[slu]-\w+)\]: ` +
		`(https://github\.com/\S+/blob/)([^/\s]+)/(\S+)#L(\d+)(?:-L(\d+))?$`)
	for _, m := range links.FindAllStringSubmatch(string(readme), -1) {
		name, start, version, file := m[1], m[2], m[3], m[4]
		lines := linesOf(t, peers[start], version, file)
		first, _ := strconv.Atoi(m[5])
		last := first
		if m[6] != "" {
			last, _ = strconv.Atoi(m[6])
		}
		text := strings.Join(lines[first-1:last], "\n")
		if want := says[name]; want == "" || !strings.Contains(text, want) {
			t.Errorf("[%s] points to\n%s\nwhich does not say %q", name, text, want)
		}
		delete(says, name)
	}
	if len(says) > 0 {
		t.Errorf("the README has no links %v", says)
	}
}

// linesOf returns the lines of a file of a module, which go.mod has in that version.
func linesOf(t *testing.T, module, version, file string) []string {
	t.Helper()
	found := strings.Fields(run(t, "go", "list", "-m", "-f", "{{.Version}} {{.Dir}}", module))
	if len(found) < 2 || found[0] != version {
		t.Fatalf("the README points to %s %s, and go.mod has %v", module, version, found)
	}
	text, err := os.ReadFile(filepath.Join(found[1], file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(string(text), "\n")
}
