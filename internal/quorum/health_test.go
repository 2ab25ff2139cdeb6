package quorum

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
)

func TestStalledServerIsSkippedUntilItReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &health{}
		var ends []func(error)
		for range maxOverdue {
			ends = append(ends, h.begin(time.Now().Add(time.Millisecond)))
		}
		time.Sleep(stallTimeout + time.Millisecond)
		if !errors.Is(h.skipReason(time.Now()), errStalled) {
			t.Fatal("the stalled server is not skipped")
		}
		ends[1](nil)
		if err := h.skipReason(time.Now()); err != nil {
			t.Errorf("still skipped after a reply: %v", err)
		}
		if len(h.inFlight) != maxOverdue-1 {
			t.Errorf("%d requests are in flight", len(h.inFlight))
		}
	})
}

// The error for a missing reply includes what is known about the server.
func TestNoReplyError(t *testing.T) {
	q := newVoters(t, 3)
	q.persistent = false
	skipped, synced, unknown := q.servers[0], q.servers[1], q.servers[2]
	skipped.health.begin(time.Now())(errBroken)
	skipped.health.skipUntil = time.Now().Add(time.Hour)
	synced.syncedAt = time.Now()
	for s, want := range map[*server]string{
		skipped: errBroken.Error(), synced: errReplyTimeout.Error(),
		unknown: "its epoch record is still being read",
	} {
		if got := q.noReplyError(s, errReplyTimeout); got.Error() != want || isLocal(got) {
			t.Errorf("%v: %v, want %q", s, got, want)
		}
	}
}

// WhyNoReply names the servers that have failed or stopped responding.
func TestWhyNoReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newVoters(t, 3)
		l := &Lock{quorum: q}
		if err := l.WhyNoReply(); err != nil {
			t.Errorf("error before any request: %v", err)
		}
		q.servers[0].health.begin(time.Now())(errBroken)
		for _, s := range q.servers[1:] {
			s.health.begin(time.Now().Add(time.Hour))
		}
		time.Sleep(stallTimeout + time.Millisecond)
		q.servers[2].health.begin(time.Now())(nil) // it replies to another request
		const want = "2 of 3 servers are not responding: server 1 (127.0.0.1:1): " +
			"the connection broke; server 2 (127.0.0.1:1): it is not responding"
		if err := l.WhyNoReply(); err == nil || err.Error() != want {
			t.Errorf("the error is %v, want %s", err, want)
		}
	})
}

// A server that is back is asked soon if a majority needs it, although it is still on probation.
func TestServerOnProbationCompletesAMajority(t *testing.T) {
	for name, loseAVote := range map[string]func(*fixture){
		"another has failed": func(s *fixture) {
			s.quorum.servers[0].health.begin(time.Now())(errBroken)
		},
		"another refuses": func(s *fixture) { s.occupy(0) },
	} {
		for round := range int64(2) {
			withFixture(t, func(t *testing.T, s *fixture) {
				h := &s.quorum.servers[2].health
				h.begin(time.Now())(errBroken)
				time.Sleep(backoff.Min)
				for range probationRequests {
					defer h.begin(time.Now().Add(time.Hour))(nil)
				}
				loseAVote(s)
				began := time.Now()
				s.acquire("a", round, true)
				if took := time.Since(began); took > splitTimeout {
					t.Errorf("%s, round %d: Acquire took %v", name, round, took)
				}
			})
		}
	}
}
