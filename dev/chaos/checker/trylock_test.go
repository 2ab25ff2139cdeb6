package checker

import "testing"

// A trip is a request and its reply. The times are in ms.
type trip struct {
	script        Script
	sent, replied int
	outcome       Outcome
}

// The first holder's release to server 0 is in flight until 55. The second holder's Unlock returns
// at 31, and the try begins at 50.
func TestTryAfterUnlocksOnAQuorum(t *testing.T) {
	ballot, release := trip{Acquire, 20, 35, Yes}, trip{Release, 35, 55, Yes}
	noScript, again := trip{Acquire, 20, 35, Unknown}, trip{Acquire, 35, 55, Yes}
	failed, done := trip{Release, 35, 40, Unknown}, trip{Release, 35, 40, Yes}
	refused, returned := trip{Release, 35, 40, No}, trip{Release, 21, 30, Yes}
	next := trip{Acquire, 30, 35, Yes}
	for name, c := range map[string]struct {
		trips           []trip // of the second holder
		server, process int    // of those trips, and of the try
		want            int
	}{
		"a majority has releases in flight": {[]trip{ballot, release}, 1, 2, 0},
		"a ballot is repeated":              {[]trip{noScript, again}, 1, 2, 0},
		"only one server has them":          {[]trip{ballot, release}, 0, 2, 1},
		"the release has had its reply":     {[]trip{ballot, {Release, 35, 49, Yes}}, 1, 2, 1},
		"a ballot follows a failed release": {[]trip{ballot, failed, {Acquire, 40, 55, Yes}}, 1, 2, 1},
		"a release follows one that worked": {[]trip{ballot, done, {Release, 40, 55, No}}, 1, 2, 1},
		"a ballot follows two failures":     {[]trip{noScript, failed, {Acquire, 40, 55, Yes}}, 1, 2, 1},
		"a release follows a refused one":   {[]trip{ballot, refused, {Release, 40, 55, No}}, 1, 2, 1},
		"a vote was returned before":        {[]trip{returned, next, release}, 1, 2, 0},
		"the release is sent late":          {[]trip{ballot, {Release, 49, 69, Yes}}, 1, 2, 1},
		"a renewal follows":                 {[]trip{ballot, {Renew, 35, 55, Yes}}, 1, 2, 1},
		"another ballot follows":            {[]trip{ballot, again}, 1, 2, 1},
		"the first ballot is sent late":     {[]trip{{Acquire, 32, 35, Yes}, release}, 1, 2, 1},
		"the holder's own process tries":    {[]trip{ballot, release}, 1, 1, 1},
	} {
		b := newBuilder()
		b.Servers = 3
		first, second := b.holds(0, 0, 1, 10, 10), b.holds(1, 20, 21, 30, 20)
		b.tryLock(c.process, 50, 52)
		b.Requests = nil
		b.trips(0, first, trip{Acquire, 0, 25, Yes}, trip{Release, 25, 55, Yes})
		b.trips(c.server, second, c.trips...)
		if got := checkTryLocks(b.History); len(got) != c.want {
			t.Errorf("%s: got %v, want %d violations", name, got, c.want)
		}
	}
}

// trips adds requests of o to one server of a quorum.
func (b *builder) trips(server int, o *Op, trips ...trip) {
	for _, t := range trips {
		q := b.request(o, t.script, t.sent, t.outcome)
		q.Server, q.Replied = server, at(t.replied)
	}
}
