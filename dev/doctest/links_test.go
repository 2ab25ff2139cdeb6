package doctest

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var (
	inlineLink = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	namedLink  = regexp.MustCompile(`(?m)^\[[^]]+\]: (\S+)$`)
	heading    = regexp.MustCompile(`(?m)^#+ (.*)$`)
	nonSlug    = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// No page has a broken link to a file or heading.
func TestPagesLink(t *testing.T) {
	for _, page := range pages(t) {
		for _, link := range links(read(t, page)) {
			checkLink(t, page, link)
		}
	}
}

// pages returns the paths of all pages reachable from the README.
func pages(t *testing.T) []string {
	t.Helper()
	paths := []string{root + "README.md"}
	for i := 0; i < len(paths); i++ {
		for _, link := range links(read(t, paths[i])) {
			file, _, _ := strings.Cut(link, "#")
			path := filepath.Join(filepath.Dir(paths[i]), file)
			if filepath.Ext(file) == ".md" && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// links returns a page's links to files and headings in this repository.
func links(text string) (all []string) {
	found := inlineLink.FindAllStringSubmatch(text, -1)
	for _, link := range append(found, namedLink.FindAllStringSubmatch(text, -1)...) {
		if !strings.Contains(link[1], "://") {
			all = append(all, link[1])
		}
	}
	return all
}

// checkLink fails the test if link points to a missing file or heading.
func checkLink(t *testing.T, page, link string) {
	t.Helper()
	file, anchor, _ := strings.Cut(link, "#")
	target := page
	if file != "" {
		target = filepath.Join(filepath.Dir(page), file)
	}
	text, err := os.ReadFile(target)
	if err != nil {
		t.Errorf("%s links to %s: %v", page, link, err)
		return
	}
	if anchor != "" && !slices.Contains(anchors(string(text)), anchor) {
		t.Errorf("%s links to %s, which has no such heading", page, link)
	}
}

// anchors returns the anchors of a page's headings.
func anchors(text string) (names []string) {
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		slug := nonSlug.ReplaceAllString(strings.ToLower(m[1]), "")
		names = append(names, strings.ReplaceAll(slug, " ", "-"))
	}
	return names
}

// Every test that a page mentions exists, unless the page itself declares it.
func TestPagesNameTests(t *testing.T) {
	var sources strings.Builder
	fatalIf(t, filepath.WalkDir(root, func(path string, _ os.DirEntry, err error) error {
		if strings.HasSuffix(path, "_test.go") {
			sources.WriteString(read(t, path))
		}
		return err
	}))
	testName := regexp.MustCompile(`\b(Test|Benchmark)[A-Z]\w*`)
	for _, page := range pages(t) {
		text := read(t, page)
		for _, test := range testName.FindAllString(text, -1) {
			if !strings.Contains(sources.String()+text, "\nfunc "+test+"(") {
				t.Errorf("%s names %s, which does not exist", page, test)
			}
		}
	}
}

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
	links := regexp.MustCompile(`(?m)^\[(r[slu]-\w+)\]: ` +
		`(https://github\.com/\S+/blob/)([^/\s]+)/(\S+)#L(\d+)(?:-L(\d+))?$`)
	for _, m := range links.FindAllStringSubmatch(read(t, root+"README.md"), -1) {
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
	return strings.Split(read(t, filepath.Join(found[1], file)), "\n")
}
