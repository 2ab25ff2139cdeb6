package quorum_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	key = "k"
	ttl = 9 * time.Second
	ms  = time.Millisecond
)

// A process has a Mutex on three servers, and controls its own network.
type process struct {
	*warlock.Mutex
	delay       [3]atomic.Int64 // of each script, by server
	ballotDelay [3]atomic.Int64 // additional delay of ballots
	requests    atomic.Int64    // scripts sent, without probes of the mailbox
	released    atomic.Bool
}

// start returns a process that has just waited for another lock. So its mailboxes
// are open, and every server can hand a lock to it after its first request.
func (v voters) start(t *testing.T) *process {
	p := new(process)
	var clients []redis.UniversalClient
	for i, r := range v {
		c := r.Client()
		c.AddHook(p.hook(i))
		t.Cleanup(func() { _ = c.Close() })
		clients = append(clients, c)
	}
	quiet := warlock.WithLogger(slog.New(slog.DiscardHandler))
	opts := []warlock.Option{warlock.QuorumPersistent(), quiet}
	other := warlock.NewQuorumMutex(clients, "other", ttl, opts...)
	other.Lock()
	synctest.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), ms)
	defer cancel()
	if warlock.NewQuorumMutex(clients, "other", ttl, opts...).LockContext(ctx) == nil {
		t.Fatal("two hold the lock")
	}
	other.Unlock()
	synctest.Wait()
	p.Mutex = warlock.NewQuorumMutex(clients, key, ttl, opts...)
	return p
}

func (p *process) hook(server int) redis.Hook {
	send := func(cmd redis.Cmder) {
		if !redistest.IsScript(cmd) {
			return
		}
		if !redistest.IsProbe(cmd) && cmd.Name() == "evalsha" {
			p.requests.Add(1)
		}
		d := p.delay[server].Load()
		if redistest.IsBallot(cmd) {
			d += p.ballotDelay[server].Load()
		}
		time.Sleep(time.Duration(d))
	}
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			send(cmd)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			send(cmds[0])
			return next(ctx, cmds)
		},
	}
}

// setDelay delays the requests of the processes to a server, until the test ends.
func setDelay(t *testing.T, server int, d time.Duration, processes ...*process) {
	for _, p := range processes {
		p.delay[server].Store(int64(d))
		t.Cleanup(func() { p.delay[server].Store(0) })
	}
}

// lock locks, and lets all requests that take no time end: Lock only waits for
// a majority.
func (p *process) lock() {
	p.Lock()
	synctest.Wait()
}

// wait starts to wait for the lock, and returns a millisecond later. The result
// yields the time of the grant. The lock is released when the test ends.
func (p *process) wait(t *testing.T) <-chan time.Time {
	granted := make(chan time.Time, 1)
	go func() {
		if p.LockContext(t.Context()) == nil {
			granted <- time.Now()
			<-t.Context().Done()
			p.release()
		}
	}()
	time.Sleep(ms)
	return granted
}

// release unlocks the lock that wait got, unless that was done before.
func (p *process) release() {
	if !p.released.Swap(true) {
		p.Unlock()
	}
}

// holder returns the value of the lock on a server.
func (v voters) holder(server int) string {
	synctest.Wait()
	id, _ := v[server].Mini.Get(key)
	return id
}

// timeUntilHeld returns how long it takes until a server has the lease of p.
func (v voters) timeUntilHeld(server int, p *process) time.Duration {
	began, id := time.Now(), p.Lease().ID()
	for v.holder(server) != id && time.Since(began) < ttl {
		time.Sleep(ms)
	}
	return time.Since(began)
}

// split releases a lock so that servers 0 and 1 hand it to the first of the late
// processes, and server 2 hands it to loser. The late processes asked first, but
// their requests reach server 2 just after the release. The result yields the
// times of their grants.
func (v voters) split(t *testing.T, loser *process, late ...*process) []<-chan time.Time {
	holder := v.start(t)
	holder.lock()
	var grants []<-chan time.Time
	for _, p := range late {
		p.ballotDelay[2].Store(int64(time.Duration(len(late)+2) * ms))
		grants = append(grants, p.wait(t))
		p.ballotDelay[2].Store(0)
	}
	loser.wait(t)
	holder.Unlock()
	<-grants[0]
	if id := late[0].Lease().ID(); v.holder(0) != id || v.holder(2) == id || v.holder(2) == "" {
		t.Fatalf("the votes are not split: %q, %q", v.holder(0), v.holder(2))
	}
	return grants
}

// A waiter returns a lock that only a minority handed to it, so the lease of the
// winner reaches all servers and survives the failure of any one.
func TestPromiseAMinorityHandOffIsReturned(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		winner, loser := v.start(t), v.start(t)
		v.split(t, loser, winner)
		lease := winner.Lease().Context()
		if took := v.timeUntilHeld(2, winner); took != 10*ms {
			t.Errorf("the lease was on a bare majority for %v, want 10ms", took)
		}
		setDelay(t, 0, frozen, winner, loser)
		time.Sleep(2 * ttl)
		if lease.Err() != nil {
			t.Error(context.Cause(lease))
		}
	})
}

// After a split, one of the winner's servers freezes and the winner unlocks. The
// next waiter needs the server that voted for the loser.
func TestReleaseAfterASplitBesideAFrozenServer(t *testing.T) {
	for hold, want := range map[time.Duration]time.Duration{5 * ms: 5 * ms, 100 * ms: 0} {
		t.Run(fmt.Sprint("held for ", hold), func(t *testing.T) {
			inBubble(t, func(t *testing.T, v voters) {
				winner, next, loser := v.start(t), v.start(t), v.start(t)
				grants := v.split(t, loser, winner, next)
				time.Sleep(hold)
				setDelay(t, 0, frozen, winner, next, loser)
				released := time.Now()
				go winner.release()
				if idle := (<-grants[1]).Sub(released); idle != want {
					t.Errorf("the lock was idle for %v, want %v", idle, want)
				}
			})
		})
	}
}

// Server 1 missed a release, so a majority needs server 2, which is far away.
func TestPromiseADistantServerCounts(t *testing.T) {
	for _, trip := range []time.Duration{25 * ms, 100 * ms, 400 * ms} {
		// A waiter that does not know the distance yet gives up on its first
		// ballot. Its next ballot has to wait for that late vote.
		for known, want := range map[bool]time.Duration{true: trip, false: 3 * trip} {
			t.Run(fmt.Sprintf("%v, known %v", trip, known), func(t *testing.T) {
				inBubble(t, func(t *testing.T, v voters) {
					p := v.start(t)
					setDelay(t, 2, trip, p)
					if known {
						p.lock()
						p.Unlock()
						time.Sleep(2 * time.Second)
					}
					v.missRelease(t, 1)
					began := time.Now()
					if took := (<-p.wait(t)).Sub(began); took != want {
						t.Errorf("the waiter got the lock after %v, want %v", took, want)
					}
				})
			})
		}
	}
}

// Server 1 misses the release, and server 2 has become slow since the waiter last
// asked. The waiter gives up on its ballot. It would then sleep until its next
// poll, but the late vote wakes it.
func TestLateVoteWakesTheWaiter(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		const trip = 100 * ms
		holder, waiter := v.start(t), v.start(t)
		holder.lock()
		granted := waiter.wait(t)
		setDelay(t, 1, frozen, holder)
		setDelay(t, 2, trip, holder, waiter)
		released := time.Now()
		holder.Unlock()
		const want = 3*trip + 2*ms // the release, two ballots, and the delay of the wake-up
		if took := (<-granted).Sub(released); took != want {
			t.Errorf("the waiter got the lock after %v, want %v", took, want)
		}
	})
}

// missRelease leaves the lease of another process on a server.
func (v voters) missRelease(t *testing.T, server int) {
	const id = "00000000-0000-0000-0000-000000000000:1"
	if err := v[server].Mini.Set(key, id); err != nil {
		t.Fatal(err)
	}
	v[server].Mini.SetTTL(key, ttl)
}

// A try waits for a distant server too, if the outcome depends on it.
func TestTryWaitsForADistantServer(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		const trip = 400 * ms
		p := v.start(t)
		setDelay(t, 2, trip, p)
		p.lock()
		p.Unlock()
		time.Sleep(time.Second)
		v.missRelease(t, 1)
		began := time.Now()
		if !p.TryLock() {
			t.Fatal("TryLock failed though a majority had the lock free")
		}
		if took := time.Since(began); took != trip {
			t.Errorf("TryLock took %v, want %v", took, trip)
		}
		p.Unlock()
	})
}

// Hand-offs from servers at unequal distances make a majority without a ballot.
func TestHandOffWaitsForADistantServer(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		holder, waiter := v.start(t), v.start(t)
		setDelay(t, 1, 50*ms, holder, waiter)
		setDelay(t, 2, 80*ms, holder, waiter)
		holder.lock()
		time.Sleep(time.Second)
		granted := waiter.wait(t)
		time.Sleep(ttl / 2) // it has polled since its mailboxes opened
		waiter.requests.Store(0)
		released := time.Now()
		go holder.Unlock()
		if took, n := (<-granted).Sub(released), waiter.requests.Load(); took != 50*ms || n != 0 {
			t.Errorf("the hand-off took %v and %d requests, want 50ms and none", took, n)
		}
	})
}

// One server renews the lease, one does not have it, and one is frozen. The
// holder restores the lease on the second, and the next renewal succeeds.
func TestPromiseAFailedRenewalRefills(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		p := v.start(t)
		<-p.wait(t)
		lease := p.Lease().Context()
		v[1].Mini.Del(key)
		setDelay(t, 2, frozen, p)
		began := time.Now().Add(-ms)
		v.timeUntilHeld(1, p)
		if took := time.Since(began); took != ttl/3+4*ms {
			t.Errorf("the server had the lease again after %v, want %v", took, ttl/3+4*ms)
		}
		time.Sleep(2 * ttl)
		if lease.Err() != nil {
			t.Error(context.Cause(lease))
		}
	})
}

// A lease that a majority does not have is lost, and is not restored, even if
// the answers of that majority are far apart.
func TestPromiseALeaseThatAMajorityLacksIsLost(t *testing.T) {
	inBubble(t, func(t *testing.T, v voters) {
		p := v.start(t)
		<-p.wait(t)
		began, lease := time.Now().Add(-ms), p.Lease().Context()
		v[0].Mini.Del(key)
		v[1].Mini.Del(key)
		setDelay(t, 1, 100*ms, p)
		<-lease.Done()
		if took := time.Since(began); took != ttl/3+100*ms {
			t.Errorf("the lease ended after %v, want %v", took, ttl/3+100*ms)
		}
		time.Sleep(time.Second)
		for server := range v {
			if id := v.holder(server); id != "" {
				t.Errorf("server %d still has %q", server, id)
			}
		}
	})
}

// A waiter that cannot win only polls, whatever the third server does. A poll is
// three ballots, and a concession if the third server votes for the waiter.
func TestPromiseAWaiterThatCannotWinOnlyPolls(t *testing.T) {
	const polls = 6
	for name, c := range map[string]struct {
		trip     time.Duration // to the third server
		requests int64
	}{
		"near":   {0, polls * 4},
		"far":    {100 * ms, polls * 4},
		"frozen": {frozen, polls * 2},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, v voters) {
				holder, waiter := v.start(t), v.start(t)
				setDelay(t, 2, frozen, holder) // so the third server stays free
				setDelay(t, 2, c.trip, waiter)
				<-holder.wait(t)
				waiter.wait(t)
				time.Sleep(time.Second)
				waiter.requests.Store(0)
				time.Sleep(polls * ttl / 3)
				if n := waiter.requests.Load(); n != c.requests {
					t.Errorf("the waiter sent %d requests, want %d", n, c.requests)
				}
			})
		})
	}
}
