package quorum_test

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of a process's first lock, which reads the servers' clocks and epochs.

// A first lock takes as many round trips on a slow network as on a fast one, although together they
// exceed every fixed timeout. A frozen server adds a second.
func TestFirstLockOnASlowNetwork(t *testing.T) {
	for _, state := range []string{"new", "used", "persistent"} {
		const near = 10 * ms
		trips := firstTry(t, state, near, false) / near
		for _, trip := range redistest.SampleFirst(600*ms, 400*ms) {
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
		p.setRTT(trip)
		for _, link := range p.links {
			link.SetDialRoundTrips(1)
		}
		if frozen {
			p.links[2].Freeze()
		}
		newMutex := p.guardedMutex
		switch state {
		case "used":
			warmUp(t, s.process().guardedMutex())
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

// On servers that have never been used, one that does not respond delays the first lock by 1.5 s.
// A shorter TTL is added to that.
func TestNewQuorumWaitsForAFrozenServer(t *testing.T) {
	const wait = 1500 * ms
	for ttl, want := range map[time.Duration]time.Duration{ttl: wait, ttl / 9: ttl/9 + wait} {
		for _, frozen := range redistest.SampleFirst(2, 1, 0) {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process()
				p.delay(frozen, anyCommand, 10*time.Second)
				m := warlock.NewQuorumMutex(p.clients, key, ttl)
				takes(t, want, "Lock", m.LockContext)
				locktest.Unlock(t, m)
				time.Sleep(time.Minute)
			})
		}
	}
}

// While one server is frozen, a first lock still retries another that has failed briefly.
func TestFirstLockRetriesBesideAFrozenServer(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		warmUp(t, s.process().guardedMutex())
		p := s.process(failFast)
		p.links[1].Down()
		time.AfterFunc(time.Second, p.links[1].Up)
		p.links[2].Freeze()
		m := p.guardedMutex()
		takesAtMost(t, 3*time.Second, "Lock", m.LockContext)
		m.Unlock()
		time.Sleep(time.Minute)
	})
}

// One server is too distant for the first read of the epochs, and another freezes at any moment.
func TestServerFreezesDuringAFirstLock(t *testing.T) {
	for _, frozen := range []int{0, 1} {
		for at := ms; at < 30*ms; at += 2 * ms {
			inBubble(t, func(t *testing.T, s servers) {
				warmUp(t, s.process().guardedMutex())
				p := s.process()
				p.setRTT(2*ms, 2*ms, 150*ms)
				time.AfterFunc(at, p.links[frozen].Freeze)
				m := warlock.NewQuorumMutex(p.clients, key, 2*ttl) // so the epochs must be written
				takesAtMost(t, 3*time.Second, fmt.Sprint("Lock, frozen at ", at), m.LockContext)
				m.Unlock()
				time.Sleep(time.Minute)
			})
		}
	}
}

// Replacing a lost epoch takes two round trips. The process learns the result even if they take
// over a second together, so the server can stand in for one that fails later.
func TestDistantServerVotesAfterItsQuarantine(t *testing.T) {
	const trip = 700 * ms
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		p.setRTT(trip, trip, trip-10*ms)
		m := p.guardedMutex()
		warmUp(t, m)
		time.Sleep(5 * time.Second)
		s[2].Do("FLUSHALL")
		for n := 0; !strings.Contains(s[2].Get(protocol.EpochKey), " "); n++ {
			if n == 10 {
				t.Fatal("the server gets no new epoch")
			}
			locktest.LockOnce(t, m)
			time.Sleep(5 * time.Second)
		}
		time.Sleep(3 * ttl)
		p.links[0].Freeze()
		takes(t, trip, "Lock", m.LockContext)
		m.Unlock()
		time.Sleep(time.Minute)
	})
}

// A process's first lock waits for each frozen server. WithMaxWait(0) leaves time for that, also
// in tries that begin meanwhile. Otherwise a program that tries only once would never get a lock.
func TestNoWaitLeavesTriesTimeForAMinority(t *testing.T) {
	for _, frozen := range [][]int{{0}, {1}, {2}, {3, 4}} {
		for _, gap := range redistest.SampleFirst(10*ms, 0, ms, 300*ms, 900*ms) {
			inBubble(t, func(t *testing.T, s servers) {
				s = s.grow(t, 2*len(frozen)+1)
				for _, state := range []string{"new", "used"} {
					p := s.process()
					p.setRTT(2 * ms)
					for _, server := range frozen {
						p.links[server].Freeze()
					}
					var tries sync.WaitGroup
					for _, key := range []string{"a", "b", "c", "d", "e", "f"} {
						m := warlock.NewQuorumMutex(p.clients, state+key, time.Minute)
						tries.Go(func() {
							if ok, err := m.WithMaxWait(0).TryLockContext(t.Context()); !ok {
								t.Errorf("%s, %d frozen, gap %v: %v", state, frozen, gap, err)
								return
							}
							m.Unlock()
						})
						time.Sleep(gap)
					}
					tries.Wait()
				}
			})
		}
	}
}

// While a first lock waits for a distant server, later calls can already lock, and queue up to read
// the frozen server's epoch. The first lock must not wait for each of those reads.
func TestLaterCallsDoNotDelayAFirstLock(t *testing.T) {
	firstLock := func(laterCalls int) (took time.Duration) {
		inBubble(t, func(t *testing.T, s servers) {
			s = s.grow(t, 5)
			warmUp(t, s.process().guardedMutex())
			p := s.process()
			p.setRTT(2*ms, 2*ms, 2*ms, 40*ms, 2*ms)
			p.links[4].Freeze()
			m, began := p.guardedMutex(), time.Now()
			for i := range laterCalls {
				later := warlock.NewQuorumMutex(p.clients, strconv.Itoa(i), ttl)
				time.AfterFunc(50*ms, func() { locktest.LockOnce(t, later) })
			}
			locktest.Lock(t, m)
			took = time.Since(began)
			m.Unlock()
			time.Sleep(time.Minute)
		})
		return took
	}
	if alone, took := firstLock(0), firstLock(5); took > alone {
		t.Errorf("the first lock took %v, but %v without later calls", took, alone)
	}
}

// A process that locks once and exits starts the quarantine of a distant server that has lost its
// data, although that takes more than a second. Otherwise the server might never vote again.
func TestFirstLockStartsADistantQuarantine(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		warmUp(t, s.process().guardedMutex())
		s[2].Do("FLUSHALL")
		p := s.process()
		p.setRTT(2*ms, 2*ms, 150*ms)
		locktest.LockOnce(t, p.guardedMutex())
		for _, client := range p.clients {
			client.Close()
		}
		time.Sleep(time.Minute)
		p = s.process()
		p.links[0].Freeze()
		locktest.LockOnce(t, p.guardedMutex().WithMaxWait(3*time.Second))
		time.Sleep(time.Minute)
	})
}

// Tries whose limit is too short for a frozen server fail only until the process knows its servers.
func TestShortTriesGetPastAMinority(t *testing.T) {
	for _, frozen := range redistest.SampleFirst(0, 1, 2) {
		inBubble(t, func(t *testing.T, s servers) {
			warmUp(t, s.process().mutex())
			p := s.process()
			p.links[frozen].Freeze()
			m := p.mutex().WithMaxWait(250 * ms)
			for began := time.Now(); !m.TryLock(); time.Sleep(10 * ms) {
				if time.Since(began) > 3*time.Second {
					t.Fatalf("with server %d frozen, tries still fail", frozen)
				}
			}
			m.Unlock()
		})
	}
}

// The calls that have begun a process's first requests run out of time at any step of them. The
// tries that have joined meanwhile have their own time. A few ballots are sent in any case, so this
// needs many IDs.
func TestTriesOutlastTheFirstCalls(t *testing.T) {
	const trip = 40 * ms
	for _, frozen := range []bool{false, true} {
		for limit := trip / 2; limit < 4*trip; limit += trip {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process()
				p.setRTT(trip)
				if frozen {
					p.links[2].Freeze()
				}
				k := warlock.NewQuorumKeyed(p.clients, locktest.Prefix, ttl)
				var calls sync.WaitGroup
				for i := range 10 {
					calls.Go(func() { tryBehindAShortCall(t, k, strconv.Itoa(i), limit) })
				}
				calls.Wait()
				time.Sleep(time.Minute)
			})
		}
	}
}

// Here the quorum is in use, so the ballots of the short calls begin before the tries join.
func TestTriesOutlastABallot(t *testing.T) {
	const trip = 40 * ms
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		p.setRTT(trip)
		k := p.keyed()
		var calls sync.WaitGroup
		for i := range 100 {
			calls.Go(func() {
				other := k.Locker("other" + strconv.Itoa(i))
				other.Lock()
				defer other.Unlock()
			})
			if i >= 80 {
				calls.Go(func() { tryBehindAShortCall(t, k, strconv.Itoa(i), trip/4) })
			}
			time.Sleep(trip / 4)
		}
		calls.Wait()
	})
}

func tryBehindAShortCall(t *testing.T, k *warlock.Keyed, id string, limit time.Duration) {
	noWork := func(context.Context) error { return nil }
	short := locktest.Go(func() error { return k.WithMaxWait(limit).Do(t.Context(), id, noWork) })
	time.Sleep(ms)
	if ran, err := k.TryDo(t.Context(), id, noWork); !ran || err != nil {
		t.Errorf("behind a call of %v, TryDo returned %v, %v", limit, ran, err)
	}
	if err := <-short; !errors.Is(err, warlock.ErrUnavailable) {
		t.Errorf("the call of %v returned %v, want no reply", limit, err)
	}
}

// The read or the write of the epochs hangs, and the clients have no timeout of their own. The
// call that began it gives up, and must not delay the next one for long.
func TestFirstSyncThatHangs(t *testing.T) {
	const read, write = 1, 2 // numbers of the scripts
	for _, c := range []struct {
		script, servers int
		limit           time.Duration
	}{{read, 3, 0}, {write, 3, 0}, {write, 1, time.Second}} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.process()
			for _, client := range p.clients[:c.servers] {
				client.AddHook(hangScript(t, c.script))
			}
			m := p.guardedMutex()
			ctx, cancel := context.WithTimeout(t.Context(), 300*ms)
			defer cancel()
			if err := m.LockContext(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("%+v: LockContext: %v", c, err)
			}
			takesAtMost(t, c.limit, "the next Lock", m.LockContext)
			locktest.Unlock(t, m)
		})
	}
}

// hangScript returns a hook that blocks the nth script until its context or the test ends.
func hangScript(t *testing.T, nth int) redis.Hook {
	var scripts atomic.Int64
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "evalsha" && scripts.Add(1) == int64(nth) {
				select {
				case <-ctx.Done():
				case <-t.Context().Done():
				}
			}
			return next(ctx, cmd)
		},
	}
}
