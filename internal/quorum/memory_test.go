package quorum

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A server that has forgotten locks votes again when the longest lease is over that any of
// a majority of others knows of. Nobody votes for it before so many have answered.
func TestMemoryAfterLoss(t *testing.T) {
	now := time.UnixMilli(1_800_000_000_000)
	says := func(ttl time.Duration) finding {
		return finding{said: protocol.ServerInfo{
			Now: now, Epoch: protocol.Epoch{RunID: "a", From: 1, TTL: ttl},
		}}
	}
	lost := finding{said: protocol.ServerInfo{Now: now, RunID: "b", Uptime: time.Hour}}
	away := finding{err: errBound}
	q := newVoters(t, 3)
	for name, c := range map[string]struct {
		found []finding
		isNew bool
		want  time.Duration // after now; negative: since ever
		err   error
	}{
		"both others answer": {[]finding{lost, says(time.Second), says(time.Minute)}, false, time.Minute, nil},
		"its own ttl is longest": {[]finding{lost, says(time.Second), says(time.Second)}, false,
			10 * time.Second, nil},
		"one other is away":        {[]finding{lost, says(time.Second), away}, false, 0, errTooFew},
		"new, up for an hour":      {[]finding{lost, lost, lost}, true, 11*time.Second - time.Hour, nil},
		"new, one other is away":   {[]finding{lost, lost, away}, true, 11*time.Second - time.Hour, nil},
		"new, both others away":    {[]finding{lost, away, away}, true, 0, errTooFew},
		"all lost, and known here": {[]finding{lost, lost, lost}, false, 10 * time.Second, nil},
	} {
		m, err := q.renewed(q.servers[0], c.found, c.isNew, 10*time.Second)
		if !errors.Is(err, c.err) {
			t.Errorf("%s: error %v, want %v", name, err, c.err)
			continue
		}
		if got := time.UnixMilli(m.From).Sub(now); err == nil && got != c.want {
			t.Errorf("%s: it votes after %v, want %v", name, got, c.want)
		}
	}
}

// A server that answers late while a quorum is founded is not taken for one that has forgotten,
// however short the ttl is.
func TestLateAtTheFounding(t *testing.T) {
	inBubble(t, func(t *testing.T, _ []*miniredis.Miniredis, clients []redis.UniversalClient) {
		clients[2].(*redis.Client).AddHook(redistest.Before(func(redis.Cmder) {
			<-time.After(50 * time.Millisecond) // far longer than the two others take
		}))
		q := newQuorum(clients, false)
		for _, s := range q.servers {
			if _, err := q.eligible(t.Context(), s, 100*time.Millisecond); err != nil {
				t.Errorf("%v may not vote: %v", s, err)
			}
		}
	})
}

// A server that is far away votes too. The others are asked first, and do not wait for it.
func TestFarServersVote(t *testing.T) {
	inBubble(t, func(t *testing.T, _ []*miniredis.Miniredis, clients []redis.UniversalClient) {
		learnAll := func() (took time.Duration) {
			began, q := time.Now(), newQuorum(clients, false)
			for i, s := range q.servers {
				if i == 2 {
					took = time.Since(began)
				}
				if _, err := q.eligible(t.Context(), s, time.Minute); err != nil {
					t.Errorf("%v may not vote: %v", s, err)
				}
			}
			return took
		}
		learnAll() // the servers have memories now
		clients[2].(*redis.Client).AddHook(redistest.Before(func(redis.Cmder) {
			<-time.After(100 * time.Millisecond)
		}))
		if took := learnAll(); took >= 100*time.Millisecond {
			t.Errorf("the others may vote after %v", took)
		}
	})
}

// A server whose clock was set back is in quarantine for the longest ttl, and not for longer.
func TestQuarantineOfAClockThatWasSetBack(t *testing.T) {
	inBubble(t, func(t *testing.T, servers []*miniredis.Miniredis, clients []redis.UniversalClient) {
		memory := fmt.Sprintf(" %d %d", time.Now().Add(time.Hour).UnixMilli(), 10_000)
		for _, server := range servers {
			if err := server.Set(protocol.EpochKey, memory); err != nil {
				t.Fatal(err)
			}
		}
		q := newQuorum(clients, false)
		_, err := q.eligible(t.Context(), q.servers[0], time.Second)
		if left := q.quarantinedLocked(q.servers[0]); !isLocal(err) || left > 10*time.Second {
			t.Errorf("the server is not asked for %v: %v", left, err)
		}
	})
}
