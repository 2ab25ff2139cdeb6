package locktest

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// User and Password are the credentials of the ACL user in operations.md.
const User, Password = "billing", "secret"

// Row labels in the table of additional permissions in operations.md.
const (
	ACLList     = "`List`, and `warlock ls`, `top` and `serve`"
	ACLReplicas = "`WithReplicas`"
	ACLCluster  = "a `redis.ClusterClient`"
	ACLQuorum   = "a quorum"
)

// DocumentedACL returns the rules for a user who has only the rights in operations.md, and those
// in the given rows of its table. root is the path of the repository.
func DocumentedACL(t testing.TB, root string, rows ...string) []string {
	t.Helper()
	rules := []string{"on", ">" + Password, "resetkeys", "resetchannels", "-@all"}
	rules = append(rules, slices.Concat(DocumentedACLCommands(t, root)...)...)
	for _, row := range rows {
		pattern := regexp.QuoteMeta("| "+row+" | `") + "(.*)` \\|"
		rules = append(rules, documentedRules(t, root, pattern)[0]...)
	}
	return rules
}

// DocumentedACLCommands returns the rules of each ACL SETUSER in operations.md.
func DocumentedACLCommands(t testing.TB, root string) [][]string {
	t.Helper()
	return documentedRules(t, root, "ACL SETUSER "+User+" (.*)")
}

// documentedRules returns the rules in each line of operations.md that matches pattern. It
// substitutes Prefix for the page's prefix, as the page tells its readers to.
func documentedRules(t testing.TB, root, pattern string) (lines [][]string) {
	t.Helper()
	page, err := os.ReadFile(root + "/docs/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	substitute := strings.NewReplacer(`\|`, "|", "lock:*", Prefix+"*")
	for _, match := range regexp.MustCompile("(?m)^"+pattern+"$").FindAllSubmatch(page, -1) {
		lines = append(lines, strings.Fields(substitute.Replace(string(match[1]))))
	}
	if lines == nil {
		t.Fatalf("no line of operations.md matches %s", pattern)
	}
	return lines
}

// SetUser creates or changes User on s.
func SetUser(s *redistest.Server, rules ...string) {
	words := []any{"ACL", "SETUSER", User}
	for _, rule := range rules {
		words = append(words, rule)
	}
	s.Do(words...)
}
