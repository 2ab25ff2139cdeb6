package quorum

import "testing"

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
		third := &peer{hintedIn: c.hintedIn, notifyState: notifyState{refused: c.refused}}
		x := &ID{quorum: &Quorum{majority: 3}, ballot: b, peers: []*peer{{}, {}, third, {}, {}}}
		if got := x.retryCanWin(); got != c.want {
			t.Errorf("%s: retryCanWin() = %v, want %v", name, got, c.want)
		}
	}
}
