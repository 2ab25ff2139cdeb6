package locktest

import (
	"os"
	"regexp"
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

// DocumentedACL returns the ACL rules in operations.md, followed by the rules
// in the given table rows. root is the path of the repository. It substitutes
// Prefix for the page's prefix, as the page tells its readers to.
func DocumentedACL(t testing.TB, root string, rows ...string) (rules []string) {
	t.Helper()
	page, err := os.ReadFile(root + "/docs/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	patterns := []string{"ACL SETUSER " + User + " (.*)"}
	for _, row := range rows {
		patterns = append(patterns, regexp.QuoteMeta("| "+row+" | `")+"(.*)` \\|")
	}
	for _, pattern := range patterns {
		match := regexp.MustCompile("(?m)^" + pattern + "$").FindSubmatch(page)
		if match == nil {
			t.Fatalf("no line of operations.md matches %s", pattern)
		}
		rules = append(rules, strings.Fields(strings.ReplaceAll(string(match[1]), `\|`, "|"))...)
	}
	for i := range rules {
		rules[i] = strings.Replace(rules[i], "lock:*", Prefix+"*", 1)
	}
	return rules
}

// SetUser creates or changes User on s.
func SetUser(s *redistest.Server, rules ...string) {
	words := []any{"ACL", "SETUSER", User}
	for _, rule := range rules {
		words = append(words, rule)
	}
	s.Do(words...)
}
