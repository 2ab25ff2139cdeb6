package quorum

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

// Of five servers, one has granted the ballot and one needs a higher token.
func TestRetryCanWin(t *testing.T) {
	earlier, b := &ballot{}, &ballot{tally: &tally{granted: []*server{{}}, tooLow: 1}}
	for name, c := range map[string]struct {
		refused, hintedIn *ballot // of a third server
		want              bool
	}{
		"a refusal and a hint": {b, b, true},
		"only a refusal":       {b, nil, false},
		"only a hint":          {nil, b, false},
		"an earlier refusal":   {earlier, b, false},
		"an earlier hint":      {b, earlier, false},
	} {
		third := &peer{hintedIn: c.hintedIn, refused: c.refused}
		x := &ID{quorum: &Quorum{majority: 3}, ballot: b, peers: []*peer{{}, {}, third, {}, {}}}
		if got := x.retryCanWin(); got != c.want {
			t.Errorf("%s: retryCanWin() = %v, want %v", name, got, c.want)
		}
	}
}

// A call that gives up is not told of a refusal that Acquire has returned, or that an earlier
// request has left.
func TestAcquireClearsItsRefusal(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		var status protocol.RequestStatus
		status.Refusal.Store(&protocol.AcquireReply{Holder: "earlier"})
		for _, id := range []string{"holder", "rival"} {
			r := protocol.Request{ID: id, TTL: time.Minute, Status: &status}
			reply, err := s.Acquire(t.Context(), r)
			if err != nil || reply.Granted != (id == "holder") {
				t.Fatalf("%s: Acquire returned %+v, %v", id, reply, err)
			}
			if left := status.Refusal.Load(); left != nil {
				t.Errorf("%s: the refusal by %q is left", id, left.Holder)
			}
			time.Sleep(time.Second)
		}
		s.End("rival")
		s.release("holder")
	})
}
