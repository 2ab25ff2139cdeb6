package drive

import (
	"context"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/chaos/judge"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

var lockKeys = []string{"a"}

// The Hook knows the scripts as the library sends them, to one server and to a quorum.
func TestHookKnowsTheLibrary(t *testing.T) {
	var clients []redis.UniversalClient
	reported := make(chan *judge.Request, 1024)
	for range 3 {
		client := redis.NewClient(&redis.Options{Addr: miniredis.RunT(t).Addr()})
		t.Cleanup(func() { _ = client.Close() })
		client.AddHook(NewHook(0, 0, lockKeys, func() judge.Instant { return 1 },
			func(q *judge.Request) { reported <- q }))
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
		{"one server", warlock.NewMutex(clients[0], lockKeys[0], time.Hour)},
		{"quorum", warlock.NewQuorumMutex(clients, lockKeys[0], time.Hour)},
		// The last, as no key of a miniredis expires:
		{"lingers", warlock.NewMutex(clients[0], lockKeys[0], time.Hour,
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

// awaitReports waits until a request of each script was reported for an ID.
func awaitReports(t *testing.T, name, id string, reported <-chan *judge.Request) {
	t.Helper()
	seen := make(map[judge.Script]bool)
	for len(seen) < 3 {
		select {
		case q := <-reported:
			if q.ID != id || q.Answer != judge.Yes {
				continue
			}
			if seen[q.Script] = true; q.Script == judge.Acquire && !q.Queues && !q.Refills {
				t.Errorf("%s: reported %+v, which queues", name, q)
			}
		case <-time.After(redistest.HangTimeout):
			t.Fatalf("%s: only %v were reported", name, seen)
		}
	}
}
