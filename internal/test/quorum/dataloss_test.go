package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of servers that lose data.

// A server that has lost a lease does not vote for one TTL.
func TestPromiseExclusionWhenAServerForgets(t *testing.T) {
	restart := func(s servers) { s[0].Kill(); s[0].Restart() }
	for name, loss := range map[string]dataLoss{
		"restart":                       {forget: restart},
		"restart that breaks a request": {forget: restart, breaksRequest: true},
		"FLUSHALL":                      {forget: func(s servers) { s[0].Do("FLUSHALL") }},
		"FLUSHALL on all servers": {forget: func(s servers) {
			for _, server := range s {
				server.Do("FLUSHALL")
			}
		}},
	} {
		t.Run(name, func(t *testing.T) { inBubble(t, loss.testQuarantine) })
	}
}

// A dataLoss is one way in which server 0 loses its data.
type dataLoss struct {
	forget        func(s servers)
	breaksRequest bool // the next request is sent before the client sees its connection close
}

func (l dataLoss) testQuarantine(t *testing.T, s servers) {
	p, rival := s.process(failFast), s.process(failFast)
	other := rival.guardedMutex()
	warmUp(t, other)
	p.links[2].Down()
	lock(t, p.guardedMutex(warlock.WithoutRenewal()))
	l.forget(s)
	synctest.Wait() // until the clients can see which connections have closed
	forgot := time.Now()
	quarantineEnd := forgot.Add(bootstrapDelay + ttl)
	if l.breaksRequest {
		rival.links[0].FailNext(1, redistest.Disconnected)
	}
	if other.TryLock() {
		t.Fatal("two hold the lock")
	}
	time.Sleep(time.Until(forgot.Add(ttl - ms)))
	s[1].Link.Down() // so that a majority needs server 0
	synctest.Wait()
	_, err := other.TryLockContext(t.Context())
	locktest.Contains(t, fmt.Sprint(err), "may have lost locks")
	time.Sleep(time.Until(quarantineEnd))
	takes(t, 0, "Lock after the quarantine", other.LockContext)
	locktest.Unlock(t, other)
}

// Servers that have just started may all have lost power together, so they do
// not vote yet.
func TestNewServersVoteAfterATTL(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, first *redistest.Server) {
		s := servers{first, redistest.StartInBubble(t), redistest.StartInBubble(t)}
		m := s.process().guardedMutex()
		for _, pause := range []time.Duration{ttl - ms, ms} {
			_, err := m.TryLockContext(t.Context())
			locktest.Contains(t, fmt.Sprint(err), "it has just started")
			time.Sleep(pause)
		}
		takes(t, 0, "Lock", m.LockContext)
		locktest.Unlock(t, m)
	})
}

// Only server 2 knows that the quorum is not new, and it replies just before the end
// of the wait that TestNewQuorumWaitsForAFrozenServer measures.
func TestLateServerRevealsDataLoss(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		lock(t, s.process().guardedMutex(warlock.WithoutRenewal()))
		synctest.Wait()
		s[0].Do("FLUSHALL")
		s[1].Do("FLUSHALL")
		rival, thaw := s.process(), time.Now().Add(1499*ms)
		rival.intercept(2, func(redis.Cmder) bool {
			time.Sleep(time.Until(thaw))
			return true
		})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		err := rival.guardedMutex().LockContext(ctx)
		locktest.Contains(t, fmt.Sprint(err), "may have lost locks")
	})
}

// Without INFO, a restart with older data cannot be detected.
func TestPromiseNoVoteWithoutARunID(t *testing.T) {
	onRedis(t, func(t *testing.T, s servers) {
		err := locktest.Wait(t, start(t, s.process().guardedMutex().LockContext), "Lock")
		locktest.Contains(t, fmt.Sprint(err), "QuorumPersistent")
		warmUp(t, s.process().mutex())
	}, "--rename-command", "INFO", "HIDDEN")
}

// Server 2 may no longer vote, but its epoch shows that the quorum is not new.
func TestPromiseAServerWithoutARunIDRemembersTheQuorum(t *testing.T) {
	onRedis(t, func(t *testing.T, s servers) {
		lock(t, s.process().guardedMutex(warlock.WithoutRenewal()))
		s[2].Do("ACL", "SETUSER", "default", "-info")
		s[0].Do("FLUSHALL")
		s[1].Do("FLUSHALL")
		rival := s.process().guardedMutex()
		ok, err := rival.TryLockContext(t.Context())
		if ok {
			t.Fatal("two hold the lock")
		}
		locktest.Contains(t, fmt.Sprint(err), "too few other servers")
		locktest.Contains(t, fmt.Sprint(err), "INFO")

		s[2].Do("ACL", "SETUSER", "default", "+info")
		time.Sleep(ttl)
		_, err = rival.TryLockContext(t.Context())
		locktest.Contains(t, fmt.Sprint(err), "it will vote in")
		time.Sleep(ttl)
		takes(t, 0, "Lock after the quarantine", rival.LockContext)
		locktest.Unlock(t, rival)
	})
}

// A server is flushed while the first epoch of a new quorum is on its way there. It may have
// voted for another process meanwhile, so it starts in quarantine.
func TestPromiseALateEpochEndsNoQuarantine(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		const key, record = 3, 6 // indexes in the command
		p := s.process()
		var flush sync.Once
		p.intercept(0, func(cmd redis.Cmder) bool {
			if a := cmd.Args(); len(a) > record && a[key] == protocol.EpochKey && a[record] != "" {
				flush.Do(func() { s[0].Do("FLUSHALL") })
			}
			return true
		})
		warmUp(t, p.guardedMutex())
		warmUp(t, p.guardedMutex())
		_, rest, _ := strings.Cut(s[0].Get(protocol.EpochKey), " ")
		var from int64
		if _, err := fmt.Sscan(rest, &from); err != nil || from <= time.Now().UnixMilli() {
			t.Errorf("the server has the epoch %q, want one with a quarantine", rest)
		}
	})
}

// A holder on a bare majority extends its lease, while other processes keep raising the TTL in
// the epoch records by a little. The quarantine after a later loss outlasts the extended lease.
func TestPromiseQuarantineCoversAContendedExtend(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, rival := s.process(failFast), s.process(failFast)
		m, other := p.guardedMutex(warlock.WithoutRenewal()), rival.guardedMutex()
		warmUp(t, other)
		p.links[2].Down()
		lease := lock(t, m)
		var extended atomic.Bool
		for i, server := range s[:2] {
			p.intercept(i, func(redis.Cmder) bool {
				if !extended.Load() {
					raiseEpochTTL(server)
				}
				return true
			})
		}
		takes(t, 0, "Extend", func(ctx context.Context) error { return lease.Extend(ctx, 10*ttl) })
		extended.Store(true)
		synctest.Wait()
		s[0].Do("FLUSHALL")
		for range 9 {
			if other.TryLock() {
				t.Fatalf("two hold the lock, with %v left", time.Until(lease.Deadline()))
			}
			time.Sleep(ttl)
		}
		time.Sleep(2 * ttl)
	})
}

// raiseEpochTTL adds a millisecond to the TTL in a server's epoch record.
func raiseEpochTTL(server *redistest.Server) {
	record := strings.Split(server.Get(protocol.EpochKey), " ")
	longest, _ := strconv.Atoi(record[2])
	record[2] = strconv.Itoa(longest + 1)
	server.Do("SET", protocol.EpochKey, strings.Join(record, " "), "KEEPTTL")
}

// Server 0 loses its data, and a rival notices that, while the first request with a longer TTL
// is still on its way to server 1. Server 2 is not reached.
func TestPromiseQuarantineCoversANewTTL(t *testing.T) {
	const longer = 10 * ttl
	const delay = bootstrapDelay / 2 // the TTL reaches server 1 after the rival's last read
	type leaseFunc = func() *warlock.Lease
	for name, prepare := range map[string]func(*testing.T, *process) leaseFunc{
		"Extend": func(t *testing.T, p *process) leaseFunc {
			lease := lock(t, p.guardedMutex(warlock.WithoutRenewal()))
			return func() *warlock.Lease {
				_ = lease.Extend(t.Context(), longer) // the lease shows the outcome
				return lease
			}
		},
		"TryLock": func(t *testing.T, p *process) leaseFunc {
			m := warlock.NewQuorumMutex(p.clients, key, longer, warlock.WithoutRenewal())
			return func() *warlock.Lease {
				m.TryLock()
				return m.Lease()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p, rival := s.process(failFast), s.process(failFast)
				m, other := p.guardedMutex(), warlock.NewQuorumMutex(rival.clients, "other", ttl)
				warmUp(t, m)
				warmUp(t, other)
				p.links[2].Down()
				request := prepare(t, p)
				p.links[1].SetDelay(delay)
				time.AfterFunc(ms, func() {
					s[0].Do("FLUSHALL")
					other.Lock()
					defer other.Unlock()
				})
				lease := request()
				time.Sleep(2 * ttl)
				held := lease != nil && lease.Context().Err() == nil
				if next := rival.guardedMutex(); next.TryLock() {
					if held {
						t.Errorf("two hold the lock, with %v left", time.Until(lease.Deadline()))
					}
					next.Unlock()
				}
				runtime.KeepAlive(m) // so that the process keeps what it knows of the servers
				time.Sleep(2 * longer)
			})
		})
	}
}

// A starting process reads the epochs of servers 1 and 2. Before it reads that of server 0, a
// holder extends its lease on servers 0 and 1, and server 0 loses its data.
func TestPromiseQuarantineIsNotBasedOnEarlierReads(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, rival := s.process(failFast), s.process(failFast)
		m := p.guardedMutex(warlock.WithoutRenewal())
		warmUp(t, m)
		p.links[2].Down()
		lease := lock(t, m)
		rival.links[0].Freeze()
		other := warlock.NewQuorumMutex(rival.clients, "other", ttl)
		locked := start(t, other.LockContext)
		synctest.Wait()
		takes(t, 0, "Extend", func(ctx context.Context) error { return lease.Extend(ctx, 10*ttl) })
		s[0].Do("FLUSHALL")
		rival.links[0].Thaw()
		wantAfter(t, bootstrapDelay, "the first lock", locked)
		locktest.Unlock(t, other)

		time.Sleep(2 * ttl)
		if rival.guardedMutex().TryLock() {
			t.Errorf("two hold the lock, with %v left", time.Until(lease.Deadline()))
		}
		time.Sleep(10 * ttl)
	})
}

// A minimum hold counts as a TTL: a majority records it before any server votes, and so does
// each server before it votes.
func TestEpochsCoverAMinimumHold(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		covers := func(server *redistest.Server) bool {
			return strings.HasSuffix(server.Get(protocol.EpochKey), " 60000")
		}
		p := s.process(failFast)
		warm := p.guardedMutex()
		warmUp(t, warm)
		p.links[1].SetDelay(10 * ms)
		p.links[2].Down()
		for i, server := range s {
			p.intercept(i, func(cmd redis.Cmder) bool {
				if redistest.IsBallot(cmd) && !(covers(s[0]) && covers(s[1]) && covers(server)) {
					t.Errorf("server %d is asked to vote too early", i)
				}
				return true
			})
		}
		m := p.guardedMutex(warlock.WithMinHold(time.Minute))
		lease := lock(t, m)
		p.links[2].Up()
		time.Sleep(time.Second) // the holder repairs server 2
		s.wantHolder(t, lease.ID())
		locktest.Unlock(t, m)
		runtime.KeepAlive(warm) // so that the process keeps what it knows of the servers
		time.Sleep(time.Minute)
	})
}

// A lock with a longer TTL needs a majority to record it, and reports that in time.
func TestNewTTLOnAFrozenMajority(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		warm := p.guardedMutex()
		warmUp(t, warm)
		p.links[1].Freeze()
		p.links[2].Freeze()
		try := refused(warlock.NewQuorumMutex(p.clients, key, 2*ttl).TryLockContext)
		err := locktest.WaitWithin(t, time.Second, start(t, try), "TryLock")
		if !errors.Is(err, warlock.ErrUnavailable) {
			t.Fatalf("got %v, want ErrUnavailable", err)
		}
		locktest.Contains(t, err.Error(), "1 of 3 servers are ready")
		runtime.KeepAlive(warm) // so that the process keeps what it knows of the servers
		time.Sleep(4 * ttl)
	})
}

// Each server has a new epoch, as some time after a restart, and so rejects the next ballot once.
// A try still succeeds, although only one of its three round trips fits in a ballot's timeout.
func TestTryAfterTheEpochsHaveChanged(t *testing.T) {
	const shortTTL, trip = 600 * ms, 70 * ms
	for _, split := range []bool{false, true} {
		inBubble(t, func(t *testing.T, s servers) {
			p, _ := s.contender(t)
			m := warlock.NewQuorumMutex(p.clients, key, shortTTL)
			warmUp(t, m)
			p.setRTT(trip)
			if split { // server 0 has missed a release, so the distant server 2 decides
				p.setRTT(20*ms, 20*ms, trip)
				s[0].Do("SET", key, "other", "PX", ttl.Milliseconds())
			}
			for _, server := range s {
				record := strings.Split(server.Get(protocol.EpochKey), " ")
				record[1] = fmt.Sprint(time.Now().Add(-time.Second).UnixMilli())
				server.Do("SET", protocol.EpochKey, strings.Join(record, " "), "KEEPTTL")
			}
			takesAtMost(t, 3*trip, "TryLock", granted(m.TryLockContext))
			m.Unlock()
		})
	}
}
