package quorum_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// Tests of how long a ballot waits for servers whose epoch must be read or written.

const (
	shortTTL      = 600 * ms
	ballotTimeout = shortTTL / 6
	epochTrip     = 70 * ms // only one of these round trips fits in the timeout
)

// useOnce locks and unlocks m on all servers.
func useOnce(t *testing.T, m *warlock.Mutex) {
	lock(t, m)
	time.Sleep(ms) // the last server votes
	m.Unlock()
	time.Sleep(10 * ms)
}

// distant returns a distant process that has read the epochs, and its Mutex.
func (s servers) distant(t *testing.T) (*process, *warlock.Mutex) {
	p := s.contender(t).process // an epoch read and a vote return may each need a connection
	m := warlock.NewQuorumMutex(p.clients, key, shortTTL)
	useOnce(t, m)
	for _, link := range p.links {
		link.SetDelay(epochTrip / 2)
	}
	return p, m
}

// changeEpochs gives each server a new epoch whose quarantine is over, as some time after a
// restart. So each rejects the next ballot once.
func (s servers) changeEpochs() {
	for _, server := range s {
		record := strings.Split(server.Get(protocol.EpochKey), " ")
		record[1] = strconv.FormatInt(time.Now().Add(-time.Second).UnixMilli(), 10)
		server.Do("SET", protocol.EpochKey, strings.Join(record, " "), "KEEPTTL")
	}
}

// Another process raises the TTL in the epoch records. No server has lost data.
func TestLongerTTLCostsOthersNoRoundTrip(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		_, m := s.distant(t)
		useOnce(t, warlock.NewQuorumMutex(s.process().clients, key, 2*shortTTL))
		takes(t, epochTrip, "Lock", m.LockContext)
		m.Unlock()
	})
}

func TestChangedEpochRestartsTheTimeout(t *testing.T) {
	const nearTrip = 20 * ms // of server 0; a failed call waits for its vote return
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
				p, m := s.distant(t)
				s.changeEpochs()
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

// Server 0 has missed a release, so the distant server 2 decides.
func TestSplitTryWaitsForAChangedEpoch(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := s.distant(t)
		s.changeEpochs()
		p.links[0].SetDelay(10 * ms)
		p.links[1].SetDelay(10 * ms)
		s.missRelease(0)
		began := time.Now()
		ok := m.TryLock()
		if took := time.Since(began); !ok || took != 3*epochTrip {
			t.Fatalf("got %v after %v, want true after %v", ok, took, 3*epochTrip)
		}
		m.Unlock()
	})
}

// The epochs change again before the repeated ballot arrives.
func TestChangingEpochsEndABallot(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		_, m := s.distant(t)
		s.changeEpochs()
		time.AfterFunc(2*epochTrip+ms, s.changeEpochs)
		began := time.Now()
		_, err := m.TryLockContext(t.Context())
		if took := time.Since(began); !errors.Is(err, warlock.ErrUnavailable) || took != shortTTL/2 {
			t.Errorf("got %v after %v, want ErrUnavailable after %v", err, took, shortTTL/2)
		}
	})
}

// The first call on a new quorum ends before a distant server has replied. The next one has to
// write the epochs, which takes longer than a ballot may.
func TestTryAfterAnUnfinishedFirstSync(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		p.links[2].SetDelay(epochTrip / 2)
		m := warlock.NewQuorumMutex(p.clients, key, shortTTL)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(ms, cancel)
		if err := m.LockContext(ctx); !errors.Is(err, context.Canceled) {
			t.Fatalf("the first call: %v", err)
		}
		if ok, err := m.TryLockContext(t.Context()); !ok {
			t.Fatalf("the second call: %v", err)
		}
		m.Unlock()
		time.Sleep(ttl)
	})
}

// The first call with a longer TTL reports a frozen majority after the timeout of a ballot.
func TestNewTTLOnAFrozenMajority(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := s.distant(t)
		p.links[1].Freeze()
		p.links[2].Freeze()
		began := time.Now()
		_, err := warlock.NewQuorumMutex(p.clients, key, 2*shortTTL).TryLockContext(t.Context())
		took := time.Since(began)
		if !errors.Is(err, warlock.ErrUnavailable) || took != 2*ballotTimeout {
			t.Errorf("got %v after %v, want ErrUnavailable after %v", err, took, 2*ballotTimeout)
		}
		runtime.KeepAlive(m) // so that the process keeps what it knows of the servers
		time.Sleep(2 * ttl)
	})
}

// A lock does not wait until the servers have recorded the longer TTL of another.
func TestNewTTLDelaysNoOtherLock(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := s.distant(t)
		_ = warlock.NewQuorumMutex(p.clients, "other", ttl)
		takes(t, epochTrip, "Lock", m.LockContext)
		takes(t, epochTrip, "Extend", func(ctx context.Context) error {
			return m.Lease().Extend(ctx, shortTTL)
		})
		m.Unlock()
	})
}

// Holders that extend their leases to ever longer TTLs share the writes of the epochs.
func TestGrowingExtendsShareASync(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, _ := s.distant(t)
		k := warlock.NewQuorumKeyed(p.clients, locktest.Prefix, ttl)
		ids := []string{"a", "b", "c", "d"}
		unlock, err := k.LockAll(t.Context(), ids...)
		if err != nil {
			t.Fatal(err)
		}
		defer unlock()
		var writes atomic.Int64
		p.intercept(0, func(cmd redis.Cmder) bool {
			if args := cmd.Args(); len(args) > 6 && args[3] == protocol.EpochKey && args[6] != "" {
				writes.Add(1)
			}
			return true
		})
		var extends sync.WaitGroup
		for i, id := range ids {
			time.Sleep(ms)
			extends.Go(func() {
				if err := k.Lease(id).Extend(t.Context(), time.Duration(i+2)*ttl); err != nil {
					t.Error(err)
				}
			})
		}
		extends.Wait()
		if got := writes.Load(); got != 2 {
			t.Errorf("got %d writes, want one for the first call and one for the others", got)
		}
	})
}

// The first lock of a process reads each epoch once.
func TestFirstLockReadsTheEpochsOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		useOnce(t, s.process().guardedMutex())
		p := s.process()
		for _, link := range p.links {
			link.SetDelay(ms / 10) // so that time passes during the call
		}
		useOnce(t, p.guardedMutex())
		if got, want := p.requests.Load(), int64(3*len(s)); got != want {
			t.Errorf("got %d requests, want %d: a read, a ballot and a release each", got, want)
		}
	})
}

// A first lock takes as many round trips on a slow network as on a fast one, although together they
// exceed every fixed timeout. A frozen server adds a second.
func TestFirstLockOnASlowNetwork(t *testing.T) {
	for _, state := range []string{"new", "used", "persistent"} {
		const near = 10 * ms
		trips := firstTry(t, state, near, false) / near
		for _, trip := range []time.Duration{400 * ms, 600 * ms} {
			if took := firstTry(t, state, trip, false); took != trips*trip {
				t.Errorf("%s servers, %v away: took %v, want %d round trips", state, trip, took, trips)
			}
			if took, want := firstTry(t, state, trip, true), trips*trip+time.Second; took != want {
				t.Errorf("%s servers, %v away, one frozen: took %v, want %v", state, trip, took, want)
			}
		}
	}
}

// firstTry returns how long the first TryLock of a process takes, which must succeed.
func firstTry(t *testing.T, state string, trip time.Duration, frozen bool) (took time.Duration) {
	t.Helper()
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		for _, link := range p.links {
			link.SetDelay(trip / 2)
			link.SetDialRoundTrips(1)
		}
		if frozen {
			p.links[2].Freeze()
		}
		newMutex := p.guardedMutex
		switch state {
		case "used":
			useOnce(t, s.process().guardedMutex())
		case "persistent":
			newMutex = p.mutex
		}
		m, began := newMutex(), time.Now()
		if ok, err := m.TryLockContext(t.Context()); !ok {
			t.Fatalf("%s servers, %v away: %v", state, trip, err)
		}
		took = time.Since(began)
		m.Unlock()
		time.Sleep(time.Minute)
	})
	return took
}

// A frozen server does not keep a first lock from asking again one that has failed briefly.
func TestFirstLockRetriesBesideAFrozenServer(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		useOnce(t, s.process().guardedMutex())
		p := s.process(failFast)
		p.links[1].Down()
		time.AfterFunc(time.Second, p.links[1].Up)
		p.links[2].Freeze()
		m := p.guardedMutex()
		if err := locktest.WaitWithin(t, 3*time.Second, start(t, m.LockContext), "Lock"); err != nil {
			t.Fatal(err)
		}
		m.Unlock()
		time.Sleep(time.Minute)
	})
}
