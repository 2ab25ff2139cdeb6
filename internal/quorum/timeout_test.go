package quorum_test

import (
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
)

// Tests of how long a ballot waits for servers whose epoch has changed.

const (
	shortTTL      = 600 * ms
	ballotTimeout = shortTTL / 6
	epochTrip     = 40 * ms // two of these round trips fit in the timeout, and three do not
)

// withOutdatedEpochs returns a distant process and its Mutex. Another process has since
// raised the TTL in the epoch records, so each server rejects the next ballot once.
func (s servers) withOutdatedEpochs(t *testing.T) (*process, *warlock.Mutex) {
	p := s.contender(t).process // an epoch read and a vote return may each need a connection
	m := warlock.NewQuorumMutex(p.clients, key, shortTTL)
	longer := warlock.NewQuorumMutex(s.process().clients, key, 2*shortTTL)
	for _, m := range []*warlock.Mutex{m, longer} {
		lock(t, m)
		time.Sleep(ms) // the last server votes
		m.Unlock()
		time.Sleep(10 * ms)
	}
	for _, link := range p.links {
		link.SetDelay(epochTrip / 2)
	}
	return p, m
}

func TestChangedEpochRestartsTheTimeout(t *testing.T) {
	const nearTrip = epochTrip / 2 // of server 0; a failed call waits for its vote return
	unavailable := warlock.ErrUnavailable
	for name, c := range map[string]struct {
		freezeAfter time.Duration // of servers 1 and 2, or 0 for never
		want        time.Duration
		wantErr     error
	}{
		"healthy servers":           {0, 3 * epochTrip, nil},
		"frozen before their reply": {ms, ballotTimeout + nearTrip, unavailable},
		"frozen after their reply":  {epochTrip + ms, epochTrip + ballotTimeout + nearTrip, unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p, m := s.withOutdatedEpochs(t)
				p.links[0].SetDelay(nearTrip / 2)
				if c.freezeAfter > 0 {
					time.AfterFunc(c.freezeAfter, p.links[1].Freeze)
					time.AfterFunc(c.freezeAfter, p.links[2].Freeze)
				}
				began := time.Now()
				ok, err := m.TryLockContext(t.Context())
				took := time.Since(began)
				if ok != (c.wantErr == nil) || !errors.Is(err, c.wantErr) || took != c.want {
					t.Errorf("got %v, %v after %v, want %v after %v", ok, err, took, c.wantErr, c.want)
				}
				if ok {
					m.Unlock()
				}
			})
		})
	}
}
