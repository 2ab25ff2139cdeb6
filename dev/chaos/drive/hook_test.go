package drive

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

var lockKeys = []string{"a", "b", "c", "d"}

// The Hook recognizes the scripts that the library sends to one server and to a quorum. Each lock
// has its own key: a quorum's Unlock does not wait for all servers, and a lock that is handed over
// has no acquisition to report.
func TestHookRecognizesScripts(t *testing.T) {
	var clients []redis.UniversalClient
	reported := make(chan *checker.Request, 1024)
	for range 3 {
		client := redis.NewClient(&redis.Options{Addr: miniredis.RunT(t).Addr()})
		t.Cleanup(func() { _ = client.Close() })
		client.AddHook(NewHook(0, 0, lockKeys, func() checker.Instant { return 1 },
			func(q *checker.Request) { reported <- q }))
		clients = append(clients, client)
	}
	s, id := warlock.NewSemaphore(clients[0], lockKeys[0], 2, time.Hour), ""
	err := s.Do(t.Context(), func(ctx context.Context) error {
		id = warlock.LeaseFrom(ctx).ID()
		return warlock.LeaseFrom(ctx).Extend(ctx, 2*time.Hour)
	})
	if err != nil {
		t.Fatal(err)
	}
	awaitReports(t, "semaphore", id, reported)
	for _, test := range []struct {
		name string
		*warlock.Mutex
	}{
		{"one server", warlock.NewMutex(clients[0], lockKeys[1], time.Hour)},
		{"quorum", warlock.NewQuorumMutex(clients, lockKeys[2], time.Hour)},
		{"min hold", warlock.NewMutex(clients[0], lockKeys[3], time.Hour,
			warlock.WithMinHold(time.Hour))},
	} {
		m := test.Mutex
		m.Lock()
		id := m.Lease().ID()
		if err := m.Lease().Extend(t.Context(), 2*time.Hour); err != nil {
			t.Fatal(err)
		}
		m.Unlock()
		awaitReports(t, test.name, id, reported)
	}
}

// awaitReports waits until each script has been reported for id.
func awaitReports(t *testing.T, name, id string, reported <-chan *checker.Request) {
	t.Helper()
	seen := make(map[checker.Script]bool)
	for len(seen) < 3 {
		select {
		case q := <-reported:
			if q.ID != id || q.Outcome != checker.Yes {
				continue
			}
			seen[q.Script] = true
			if q.Script == checker.Acquire && !q.Queues && !q.Repair {
				t.Errorf("%s: reported %+v, want a request that queues", name, q)
			}
		case <-time.After(redistest.HangTimeout):
			t.Fatalf("%s: only %v were reported", name, seen)
		}
	}
}

func TestUnknownScriptEndsTheProcess(t *testing.T) {
	const sourceVar = "WARLOCK_TEST_SCRIPT"
	if source := os.Getenv(sourceVar); source != "" {
		ScriptOf("eval", source)
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run", t.Name())
	cmd.Env = append(cmd.Environ(), sourceVar+"=return 1")
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "unknown script") {
		t.Errorf("the process ended with %v, and printed:\n%s", err, out)
	}
}
