package holder

import (
	"strings"
	"testing"

	"github.com/warlock-go/warlock"

	"github.com/warlock-go/warlock/internal/protocol"
)

const aUUID = "018f3c2a-77aa-4bcd-8def-0123456789ab"

func TestIsOwn(t *testing.T) {
	for _, owner := range []string{"", "web-1/7", "a:01 %of\xff{}", strings.Repeat("語", 85)} {
		label := protocol.Label(owner)
		id := protocol.NewID(aUUID, true, label)
		for _, id := range []string{
			id, protocol.RetainingID(id), protocol.MinHoldID(id),
			protocol.NewID(aUUID, false, protocol.PermitLabel(label, 5)),
		} {
			if !IsOwn(id) {
				t.Errorf("%q is taken for another program's value", id)
			}
		}
	}
	for _, value := range []string{
		"", "42", `{"name":"Ada"}`, aUUID, aUUID + ":x", "x" + aUUID + ":1", aUUID + ":1\n",
		aUUID + ":1/a b", aUUID + `:1/{"name":"Ada"}`, aUUID + ":1/a%ofsecret",
		aUUID + ":1/" + strings.Repeat("a", 256),
	} {
		if IsOwn(value) {
			t.Errorf("%q is taken for an ID", value)
		}
	}
}

// Only warlock's own IDs can be finished, and only other programs' values are data.
func TestStateOf(t *testing.T) {
	for want, holders := range map[State][]warlock.Holder{
		Finished: {{ID: aUUID + ":01"}, {ID: aUUID + ":01/web", Owner: "web"}},
		Data:     {{ID: "42", Remaining: -1}, {ID: aUUID + ":01", Remaining: -1}},
		Running: {
			{ID: "12:05:00"}, {ID: aUUID + ":10"}, {ID: aUUID + ":01x"}, {ID: aUUID + ":1/a:01"},
			{ID: aUUID + ":01/web", Owner: "web", Remaining: -1}, // a lock after PERSIST
		},
	} {
		for _, h := range holders {
			if got := StateOf(h); got != want {
				t.Errorf("%+v has the state %d, want %d", h, got, want)
			}
		}
	}
}

// Breaking a finished job's lock is offered as harmless, so no holder may be unaccounted for.
func TestUnlistedHolderMayBeRunning(t *testing.T) {
	s := warlock.Status{Holders: []warlock.Holder{{ID: aUUID + ":01"}}, MoreHolders: 1}
	if got := StateOfAll(s); got != Running {
		t.Errorf("the state is %d, want %d", got, Running)
	}
}
