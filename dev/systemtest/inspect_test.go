package systemtest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestListOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := longTimeoutClient(t, a, b)
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
	const locks = 20
	for i := range locks {
		if err := k.LockContext(locktest.Context(t), fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
		got := locktest.Inspect(t, client, locktest.Prefix+fmt.Sprint(i))
		if got.Mode != warlock.ModeWrite {
			t.Errorf("lock %d is %v", i, got.Mode)
		}
	}
	found := make(map[string]bool)
	for status, err := range warlock.List(t.Context(), client, locktest.Prefix+"*") {
		if err != nil {
			t.Fatal(err)
		}
		found[status.Key] = true
	}
	if len(found) != locks || len(a.Keys()) == 0 || len(b.Keys()) == 0 {
		t.Errorf("%d locks were found, want %d, on both nodes", len(found), locks)
	}
	var last error
	yielded := 0
	for _, last = range warlock.List(t.Context(), a.Client(), "") {
		yielded++
	}
	want := "use a redis.ClusterClient"
	if yielded < 2 || last == nil || !strings.Contains(last.Error(), want) {
		t.Errorf("List on one node ended with %v after %d locks, want an error with %q",
			last, yielded-1, want)
	}
}
