package quorum

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/protocol"
)

var errBroken = errors.New("the connection broke")

// A failing server is skipped for a delay that doubles until it replies.
func TestServerIsSkippedAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &health{}
		skipped := func() bool { return h.skipReason(time.Now()) != nil }
		for _, pause := range []time.Duration{1, 2, 4, 8, 16, 32, 64, 128, 128} {
			h.begin(time.Now())(errBroken)
			time.Sleep(pause*time.Millisecond - 1)
			if !skipped() {
				t.Fatalf("not skipped for %d ms", pause)
			}
			time.Sleep(time.Nanosecond)
			if skipped() {
				t.Fatalf("still skipped after %d ms", pause)
			}
		}
		permanent := protocol.PermanentError(errors.New("no"), "stop")
		for _, result := range []error{nil, protocol.ErrNotHeld, permanent} {
			h.begin(time.Now())(errBroken)
			h.begin(time.Now())(result)
			if h.skipReason(time.Now()) != nil || h.backoff != (backoff.Backoff{}) {
				t.Errorf("still skipped after the reply %v", result)
			}
		}
	})
}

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

// Requests to a server that is skipped fail at once, so there is no reason to put them off.
func TestIsOnProbation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &health{}
		check := func(state string, want bool) {
			if got := h.isOnProbation(time.Now()); got != want {
				t.Errorf("%s: isOnProbation is %v, want %v", state, got, want)
			}
		}
		for range probationRequests {
			h.begin(time.Now().Add(time.Second))
		}
		check("healthy", false)
		h.begin(time.Now())(errBroken)
		check("skipped after a failure", false)
		time.Sleep(backoff.Min)
		check("no longer skipped", true)
		time.Sleep(time.Second)
		check("stalled", false)
	})
}

// Cancellations and local errors do not change a server's health.
func TestHealthIgnoresLocalErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, err := range []error{context.Canceled, errStalled} {
			ok, bad := &health{}, &health{}
			bad.begin(time.Now())(errBroken)
			ok.begin(time.Now())(err)
			bad.begin(time.Now())(err)
			if ok.skipReason(time.Now()) != nil || bad.skipReason(time.Now()) == nil {
				t.Errorf("after %v: %v and %v", err, ok.skipReason(time.Now()), bad.skipReason(time.Now()))
			}
			stalled := &health{}
			for range maxOverdue + 1 {
				defer stalled.begin(time.Now())(nil)
			}
			end := stalled.begin(time.Now().Add(time.Hour))
			time.Sleep(stallTimeout + time.Millisecond)
			end(err)
			if stalled.skipReason(time.Now()) == nil {
				t.Errorf("after %v a stalled server is not skipped", err)
			}
		}
	})
}

// A server is reported after a second without a vote, then every minute, and on
// recovery.
func TestVotingChangesAreRateLimited(t *testing.T) {
	h, now := &health{}, time.Now()
	for _, step := range []struct {
		after  time.Duration
		err    error
		report bool
	}{
		{0, errBroken, false}, {reportAfter - 1, errBroken, false}, {1, errBroken, true},
		{time.Second, errBroken, false}, {reportEvery - time.Second, errBroken, true},
		{time.Second, nil, true}, {time.Second, nil, false},
		{0, errBroken, false}, {reportAfter - 1, nil, false}, {reportAfter, errBroken, false},
	} {
		now = now.Add(step.after)
		if got := h.recordVote(now, step.err); got != step.report {
			t.Errorf("%v later, %v: report is %v", step.after, step.err, got)
		}
	}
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

// Unreachable names the servers that have failed or stopped responding.
func TestUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newVoters(t, 3)
		l := &Lock{quorum: q}
		if err := l.Unreachable(); err != nil {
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
		if err := l.Unreachable(); err == nil || err.Error() != want {
			t.Errorf("the error is %v, want %s", err, want)
		}
	})
}
