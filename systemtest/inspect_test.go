package systemtest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Inspect and List know the locks of all nodes of a cluster.
func TestListOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	client := patientClusterClient(t, a, b)
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL)
	const locks = 20
	for i := range locks {
		if err := k.LockContext(locktest.Context(t), fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
		if got := locktest.Inspect(t, client, locktest.Prefix+fmt.Sprint(i)); got.Mode != warlock.ModeWrite {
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
	part := 0
	for _, last = range warlock.List(t.Context(), a.Client(), "") {
		part++
	}
	if want := "use a redis.ClusterClient"; part < 2 || last == nil || !strings.Contains(last.Error(), want) {
		t.Errorf("the List of one node ends with %v after %d locks, want an error with %q", last, part-1, want)
	}
}
