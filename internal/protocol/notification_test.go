package protocol_test

import (
	"testing"

	"github.com/warlock-go/warlock/internal/protocol"
)

func TestParseNotification(t *testing.T) {
	for _, bad := range []string{
		"", "a", "a 1", "a b 1", "a 1 b", "a 1 2", "a 1 2 ", "free", "probe 1",
	} {
		if n, ok := protocol.ParseNotification(bad); ok {
			t.Errorf("%q was parsed as %+v", bad, n)
		}
	}
	want := protocol.Notification{
		ID: "a:1" + protocol.Label("a:b c 1 2"), Round: 2, Token: 3, Key: "the key",
	}
	if got, ok := protocol.ParseNotification(want.ID + " 2 3 the key"); !ok || got != want {
		t.Errorf("got %+v, %v, want %+v", got, ok, want)
	}
	want.Floor = 1
	if got, ok := protocol.ParseNotification(want.ID + " 2 3>1 the key"); !ok || got != want {
		t.Errorf("got %+v, %v, want %+v", got, ok, want)
	}
}
