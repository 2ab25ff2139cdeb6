package holder

import (
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func wantState(t *testing.T, s *redistest.Server, key string, want State) warlock.Status {
	t.Helper()
	status, err := warlock.Inspect(t.Context(), s.Admin, key)
	if err != nil || len(status.Holders) == 0 || StateOfAll(status) != want {
		t.Fatalf("%+v has the state %d, want %d; %v", status, StateOfAll(status), want, err)
	}
	return status
}

func TestMutexStates(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		for _, owner := range []string{"", "web-1/7", "a:01/b c"} {
			key := "of " + owner
			m := warlock.NewMutex(client, key, time.Minute,
				warlock.WithOwner(owner), warlock.WithMinHold(time.Hour))
			m.Lock()
			wantState(t, s, key, Running)
			m.Unlock()
			wantState(t, s, key, Finished)
		}
	})
}

func TestReaderStates(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		reader := func(owner string) *warlock.RWMutex {
			m := warlock.NewRWMutex(s.Client(), "k", time.Minute,
				warlock.WithOwner(owner), warlock.WithMinHold(time.Hour))
			m.RLock()
			return m
		}
		a, b := reader("a"), reader("b")
		a.RUnlock()
		if h := First(wantState(t, s, "k", Running)); h.Owner != "b" {
			t.Errorf("the first holder is %+v, want the running one", h)
		}
		b.RUnlock()
		status := wantState(t, s, "k", Finished)
		status.MoreHolders = 1
		if StateOfAll(status) != Running {
			t.Error("a reader that Inspect left out counts as finished")
		}
	})
}

func TestIsOwn(t *testing.T) {
	const uuid = "018f3c2a-77aa-4bcd-8def-0123456789ab"
	for _, owner := range []string{"", "web-1/7", "a:01 %of\xff{}", strings.Repeat("語", 85)} {
		label := protocol.Label(owner)
		id := protocol.NewID(uuid, true, label)
		for _, id := range []string{
			id, protocol.RetainingID(id), protocol.MinHoldID(id),
			protocol.NewID(uuid, false, protocol.PermitLabel(label, 5)),
		} {
			if !IsOwn(id) {
				t.Errorf("%q is taken for another program's value", id)
			}
		}
	}
	for _, value := range []string{
		"", "42", `{"name":"Ada"}`, uuid, uuid + ":x", "x" + uuid + ":1", uuid + ":1\n",
		uuid + ":1/a b", uuid + `:1/{"name":"Ada"}`, uuid + ":1/a%ofsecret",
		uuid + ":1/" + strings.Repeat("a", 256),
	} {
		if IsOwn(value) {
			t.Errorf("%q is taken for an ID", value)
		}
	}
}

func TestForeignValueStates(t *testing.T) {
	const uuid = "018f3c2a-77aa-4bcd-8def-0123456789ab"
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, id := range []string{
			"host:01", "12:05:00", "job:07/web", uuid, uuid + ":0", uuid + ":007", uuid + ":10",
			uuid + ":01x", uuid + ":01:2", uuid + ":1/a:01", "x" + uuid + ":01", uuid[1:] + ":01",
		} {
			s.Do("SET", id, id, "NX", "PX", 1000)
			wantState(t, s, id, Running)
		}
		for _, value := range []string{"", "42", `{"name":"Ada"}`, uuid + ":01"} {
			s.Do("SET", "k", value)
			wantState(t, s, "k", Data)
		}
		for _, id := range []string{uuid + ":1/web", uuid + ":01/web"} { // locks after PERSIST
			s.Do("SET", "k", id)
			wantState(t, s, "k", Running)
		}
	})
}
