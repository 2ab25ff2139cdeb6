package checker

import "testing"

// A lag is how one server of a quorum is behind an Unlock. The times are in ms.
type lag struct{ server, asked, released int }

func TestTryAfterUnlocksOnAQuorum(t *testing.T) {
	for name, c := range map[string]struct {
		second  lag // the first holder's is {0, 0, 55}
		process int // of the try, from 50 to 52
		want    int
	}{
		"releases are in flight to a majority":  {lag{1, 20, 55}, 2, 0},
		"they are in flight to one server":      {lag{0, 20, 55}, 2, 1},
		"one has had its reply":                 {lag{1, 20, 49}, 2, 1},
		"one has not been sent":                 {lag{1, 20, 80}, 2, 1},
		"a ballot was first sent after Unlock":  {lag{1, 32, 55}, 2, 1},
		"the process could wait for its Unlock": {lag{1, 20, 55}, 1, 1},
	} {
		b := newBuilder()
		b.Servers = 3
		holders := []*Op{b.holds(0, 0, 1, 10, 10), b.holds(1, 20, 21, 30, 20)}
		b.tryLock(c.process, 50, 52)
		b.Requests = nil
		for i, l := range []lag{{0, 0, 55}, c.second} {
			b.onServer(l.server, holders[i], Acquire, l.asked, Yes)
			release := b.request(holders[i], Release, l.released-10, Yes)
			release.Server, release.Replied = l.server, at(l.released)
		}
		if got := checkTryLocks(b.History); len(got) != c.want {
			t.Errorf("%s: got %v, want %d violations", name, got, c.want)
		}
	}
}
