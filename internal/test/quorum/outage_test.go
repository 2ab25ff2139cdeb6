package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of servers that do not vote.

var outages = map[string]func(*redistest.Link){
	"down":    (*redistest.Link).Down,
	"frozen":  (*redistest.Link).Freeze,
	"slow":    func(l *redistest.Link) { l.SetDelay(time.Second) },
	"loading": func(l *redistest.Link) { l.SetError("LOADING Redis is loading the dataset") },
}

// While a minority fails, a request takes one round trip to the
// median server.
func TestQuorumOutlivesAMinority(t *testing.T) {
	for name, begin := range redistest.Sample(outages, "down", "frozen") {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				const trip = 4 * ms
				s[0].Link.SetDelay(trip / 4)
				s[2].Link.SetDelay(trip / 2)
				a, b := s.process().mutex(), s.process().mutex()
				warmUp(t, a)
				warmUp(t, b)
				begin(s[1].Link)
				for range 6 { // enough for the server to count as stalled
					takes(t, trip, "Lock", a.LockContext)
					takes(t, trip, "TryLock", refused(b.TryLockContext))
					takes(t, trip, "Unlock", a.UnlockContext)
					a, b = b, a
					time.Sleep(time.Second)
				}
				ahead := time.Now().Add(time.Minute).UnixMicro()
				s[0].Do("SET", fence, ahead)
				s[2].Do("SET", fence, ahead)
				takes(t, 2*trip, "Lock that needs a higher token", a.LockContext)
				if token := a.Lease().Fence(); token <= ahead {
					t.Errorf("token %d comes after %d", token, ahead)
				}
				locktest.Unlock(t, a)
			})
		})
	}
}

// Without a majority, errors name the servers that fail.
func TestQuorumWithoutAMajority(t *testing.T) {
	for name, begin := range redistest.Sample(outages, "down", "frozen") {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				m := s.process(failFast).mutex()
				warmUp(t, m)
				begin(s[0].Link)
				begin(s[2].Link)
				named := []string{"server 1 (" + s[0].Addr + ")", "server 3 (" + s[2].Addr + ")"}
				ctx, cancel := context.WithTimeout(t.Context(), 500*ms)
				defer cancel()
				err := m.LockContext(ctx)
				if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, warlock.ErrUnavailable) {
					t.Fatalf("LockContext: %v", err)
				}
				locktest.Contains(t, err.Error(), named...)
				time.Sleep(time.Minute)
				ok, err := m.TryLockContext(t.Context())
				if ok || !errors.Is(err, warlock.ErrUnavailable) {
					t.Fatalf("TryLockContext: %v, %v", ok, err)
				}
				locktest.Contains(t, err.Error(),
					append(named, "1 of 3 servers granted it, 0 refused it, 2 failed")...)
			})
		})
	}
}

// The first call of a process reports why each server is unreachable, although
// go-redis is slow to give up and the other servers are still in quarantine.
func TestQuorumReportsWhichServersAreDown(t *testing.T) {
	for down, want := range map[int]string{
		2: "0 of 5 servers granted it",
		3: "0 of 5 servers are ready", // too few to write the epochs
	} {
		redistest.OnRedis(t, func(t *testing.T, first *redistest.Server) {
			s := servers{first}
			for range 4 {
				s = append(s, redistest.StartInBubble(t))
			}
			for _, server := range s[:down] {
				server.Link.Down()
			}
			m := s.process().guardedMutex()
			for range 2 {
				_, err := m.TryLockContext(t.Context())
				locktest.Contains(t, fmt.Sprint(err), want)
				if n := strings.Count(fmt.Sprint(err), "connection refused"); n != down {
					t.Errorf("%d of %d servers are reported as down: %v", n, down, err)
				}
			}
		})
	}
}

// A misconfigured minority does no harm. A majority is a permanent error, with advice.
func TestQuorumOfMisconfiguredServers(t *testing.T) {
	for advice, misconfigure := range map[string]func(*testing.T, *redistest.Server){
		"set the client's username and password": func(_ *testing.T, s *redistest.Server) {
			s.Link.SetError("NOAUTH Authentication required.")
		},
		"allow the user INFO":    locktest.Command("ACL", "SETUSER", "default", "-info"),
		"holds data, not a lock": locktest.Command("LPUSH", key, "x"),
		`and "warlock:quorum:memory"`: locktest.Command(
			"ACL", "SETUSER", "default", "resetkeys", "~"+key, "~warlock:{*"),
	} {
		t.Run(advice, func(t *testing.T) {
			onRedis(t, func(t *testing.T, s servers) {
				misconfigure(t, s[0])
				m := s.process().guardedMutex()
				takes(t, 0, "Lock despite a minority", m.LockContext)
				locktest.Unlock(t, m)
				for _, server := range s[1:] {
					synctest.Wait()
					misconfigure(t, server)
					err := locktest.Wait(t, start(t, s.process().guardedMutex().LockContext), "Lock")
					if err == nil || errors.Is(err, warlock.ErrUnavailable) {
						t.Fatalf("LockContext: %v", err)
					}
					locktest.Contains(t, err.Error(), advice)
				}
			})
		})
	}
}

// Two clients of the same server are detected by its run ID.
func TestQuorumOfOneServerTwice(t *testing.T) {
	onRedis(t, func(t *testing.T, s servers) {
		s[1].Link.SetDelay(ms) // otherwise a majority could reply before the second client
		m := servers{s[0], s[1], s[0]}.process().mutex()
		locktest.Contains(t, fmt.Sprint(m.LockContext(t.Context())), "are the same server")
	})
}

// A minority that does not vote fails no call, so it is logged: once after a second, and
// when it votes again.
func TestQuorumLogsAServerThatDoesNotVote(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		log := new(redistest.Log)
		s[0].Link.SetDelay(ms) // so server 1 answers before a call returns
		s[2].Link.SetDelay(ms)
		m := s.process(failFast).mutex(warlock.WithLogger(log.Logger()))
		warmUp(t, m)
		s[1].Link.SetError("NOAUTH Authentication required.")
		for second, want := range []int{0, 1, 1, 1} {
			warmUp(t, m)
			if n := log.Count("is not voting; the others form a majority"); n != want {
				t.Fatalf("after %d s, the log has %d warnings, want %d:\n%v", second, n, want, log)
			}
		}
		s[1].Link.SetError("")
		warmUp(t, m)
		if log.Count("is voting again") != 1 || log.Count(`server="server 2`) != 2 ||
			log.Count("\n") != 2 {
			t.Errorf("the log says\n%v", log)
		}
	})
}

// Servers that cannot notify waiters are only logged if they are a majority.
func TestQuorumOfServersThatNotifyNobody(t *testing.T) {
	onRedis(t, func(t *testing.T, s servers) {
		for i, c := range []struct {
			warns bool
			delay time.Duration
		}{{false, 0}, {true, 128 * ms}} { // the longest polling interval
			s[i].Do("ACL", "SETUSER", "default", "resetchannels")
			log := new(redistest.Log)
			waiting := s.process()
			holder, waiter := s.process().mutex(), waiting.mutex(warlock.WithLogger(log.Logger()))
			lock(t, holder)
			locked := start(t, waiter.LockContext)
			time.Sleep(time.Second)
			// The release reaches all servers before the waiter reacts to the first message.
			for _, link := range waiting.links {
				link.Freeze()
			}
			locktest.Unlock(t, holder)
			s[0].WaitIdle()
			for _, link := range waiting.links {
				link.Thaw()
			}
			if err := locktest.WaitWithin(t, c.delay, locked, "Lock"); err != nil {
				t.Fatal(err)
			}
			locktest.Unlock(t, waiter)
			if warns := log.Count("notifications are unavailable") > 0; warns != c.warns {
				t.Errorf("with %d such servers the log says\n%v", i+1, log)
			}
			time.Sleep(time.Second)
		}
	})
}

// A hook that panics or ends its goroutine fails the call. The servers vote again afterwards.
func TestQuorumWithAFaultyHook(t *testing.T) {
	for wantPanic, fault := range map[string]func(){
		"":           runtime.Goexit,
		"hook panic": func() { panic("hook panic") },
	} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.process()
			var faulty atomic.Bool
			for _, client := range p.clients {
				client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
					if faulty.Load() {
						fault()
					}
				}))
			}
			m := p.mutex()
			warmUp(t, m)
			faulty.Store(true)
			for range 6 { // enough for the servers to count as stalled
				got := locktest.PanicText(func() {
					if ok, err := m.TryLockContext(t.Context()); ok || err == nil {
						t.Errorf("TryLockContext: %v, %v", ok, err)
					}
				})
				if got != wantPanic {
					t.Errorf("TryLockContext panics with %q, want %q", got, wantPanic)
				}
				time.Sleep(time.Second)
			}
			faulty.Store(false)
			time.Sleep(time.Second)
			takes(t, 0, "Lock", m.LockContext)
			locktest.Unlock(t, m)
		})
	}
}
