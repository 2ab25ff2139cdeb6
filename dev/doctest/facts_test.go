package doctest

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// peers maps the prefix of a source link in the README to its module.
var peers = map[string]string{
	"https://github.com/go-redsync/redsync/blob/": "github.com/go-redsync/redsync/v4",
	"https://github.com/bsm/redislock/blob/":      "github.com/bsm/redislock",
	"https://github.com/redis/rueidis/blob/":      "github.com/redis/rueidis",
}

// Each source link in the README's comparison table points to the expected code.
func TestComparisonLinks(t *testing.T) {
	expected := map[string]string{ // by link name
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
	readme, err := os.ReadFile(root + "README.md")
	if err != nil {
		t.Fatal(err)
	}
	links := regexp.MustCompile(`(?m)^\[(r[slu]-\w+)\]: ` +
		`(https://github\.com/\S+/blob/)([^/\s]+)/(\S+)#L(\d+)(?:-L(\d+))?$`)
	for _, m := range links.FindAllStringSubmatch(string(readme), -1) {
		name, prefix, version, file := m[1], m[2], m[3], m[4]
		lines := moduleFile(t, peers[prefix], version, file)
		first, _ := strconv.Atoi(m[5])
		last := first
		if m[6] != "" {
			last, _ = strconv.Atoi(m[6])
		}
		text := strings.Join(lines[first-1:last], "\n")
		if want := expected[name]; want == "" || !strings.Contains(text, want) {
			t.Errorf("[%s] points to\n%s\nwhich does not contain %q", name, text, want)
		}
		delete(expected, name)
	}
	if len(expected) > 0 {
		t.Errorf("links missing from the README: %v", expected)
	}
}

// moduleFile returns the lines of a file in module, which go.mod must require at version.
func moduleFile(t *testing.T, module, version, file string) []string {
	t.Helper()
	found := strings.Fields(run(t, "go", "list", "-m", "-f", "{{.Version}} {{.Dir}}", module))
	if len(found) < 2 || found[0] != version {
		t.Fatalf("the README links to %s %s, but go.mod has %v", module, version, found)
	}
	text, err := os.ReadFile(filepath.Join(found[1], file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(string(text), "\n")
}
