package docs_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The page allows the commands that an error asks for, and what wakes waiters.
// TestDeniedCommandsAreNamed in systemtest runs locks with the page's ACL.
func TestAccessListHasWhatErrorsAskFor(t *testing.T) {
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "billing", "on", ">secret", "-@all")
	client := s.Client(func(o *redis.Options) { o.Username, o.Password = "billing", "secret" })
	_, err := warlock.NewMutex(client, "invoice:42", time.Minute).TryLockContext(t.Context())
	if err == nil {
		t.Fatal("a user without rights got the lock")
	}
	_, asked, _ := strings.Cut(err.Error(), "locks need ")
	want := []string{"publish", "subscribe", "pubsub|numsub", "select", "client|setname"}
	for _, command := range regexp.MustCompile(`[A-Z]+`).FindAllString(asked, -1) {
		want = append(want, strings.ToLower(command))
	}
	var got []string
	acl := regexp.MustCompile("(?m)^ACL SETUSER .*$").FindString(read(t, "operations.md"))
	for rule := range strings.FieldsSeq(acl) {
		if command, ok := strings.CutPrefix(rule, "+"); ok {
			got = append(got, command)
		}
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("operations.md allows\n%q, want\n%q\n(the error: %v)", got, want, err)
	}
}
