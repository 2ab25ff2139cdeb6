package contract_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A stall blocks a client's user-supplied callbacks, ignoring their contexts.
type stall struct {
	on   atomic.Bool
	over <-chan struct{}
}

func (g *stall) pass() {
	if g.on.Load() {
		<-g.over
	}
}

func (g *stall) Allow() error       { g.pass(); return nil }
func (g *stall) ReportResult(error) {}

func (g *stall) Subscribe(
	auth.CredentialsListener,
) (auth.Credentials, auth.UnsubscribeFunc, error) {
	g.pass()
	return auth.NewBasicCredentials("", ""), func() error { return nil }, nil
}

var stalledCallbacks = map[string]func(*redis.Options, *stall){
	"Limiter": func(o *redis.Options, g *stall) { o.Limiter = g },
	"StreamingCredentialsProvider": func(o *redis.Options, g *stall) {
		o.StreamingCredentialsProvider = g
	},
	"CredentialsProvider": func(o *redis.Options, g *stall) {
		o.CredentialsProvider = func() (user, password string) { g.pass(); return }
	},
	"CredentialsProviderContext": func(o *redis.Options, g *stall) {
		o.CredentialsProviderContext = func(context.Context) (_, _ string, _ error) { g.pass(); return }
	},
	"OnConnect": func(o *redis.Options, g *stall) {
		o.OnConnect = func(context.Context, *redis.Conn) error { g.pass(); return nil }
	},
	"Dialer": func(o *redis.Options, g *stall) {
		dial := o.Dialer
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			g.pass()
			return dial(ctx, network, addr)
		}
	},
}

// dropConnections closes the open connections, so the next request has to dial.
func dropConnections(s *redistest.Server) {
	s.Link.Down()
	s.Link.Up()
}

// unlocksAtDeadline checks that an unlock that gets no reply returns at the lease's deadline.
func unlocksAtDeadline(t *testing.T, f locktest.Locker) {
	t.Helper()
	err := returnsAfter(context.Background(), t, time.Until(f.Lease().Deadline()), f.UnlockContext)
	mustNotMatch(t, err, warlock.ErrLeaseLost, warlock.ErrNotHeld)
	locktest.Contains(t, err.Error(), `"invoice:42"`, "at the latest when its lease expires")
	if f.Lease() != nil {
		t.Error("there is still a lease")
	}
}

// ContextTimeoutEnabled does not bound user callbacks, so the library must.
func TestUnlockDoesNotWaitForCallbacks(t *testing.T) {
	for name, set := range stalledCallbacks {
		forLockers(t, name, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			g := &stall{over: t.Context().Done()}
			f := newLocker(s.Client(func(o *redis.Options) {
				o.ContextTimeoutEnabled = true
				set(o, g)
			}), 300*time.Millisecond)
			f.Lock()
			g.on.Store(true)
			dropConnections(s)
			unlocksAtDeadline(t, f)
		})
	}
}

func TestUnlockDoesNotOutlastTheLease(t *testing.T) {
	for name, block := range map[string]func(*testing.T, *redistest.Server, *redis.Client){
		"reply": func(_ *testing.T, s *redistest.Server, _ *redis.Client) { s.Pause() },
		"handshake": func(_ *testing.T, s *redistest.Server, _ *redis.Client) {
			dropConnections(s)
			s.Pause()
		},
		"pool": func(t *testing.T, _ *redistest.Server, c *redis.Client) {
			t.Cleanup(takeConnection(t, c))
		},
	} {
		for _, ttl := range []time.Duration{100 * time.Millisecond, 10 * time.Second} {
			for _, enabled := range []bool{false, true} {
				t.Run(fmt.Sprint(name, "/", ttl, "/ContextTimeoutEnabled=", enabled), func(t *testing.T) {
					redistest.AllowPoolWaits(t)
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						client := s.Client(oneConnection(time.Hour), func(o *redis.Options) {
							o.ContextTimeoutEnabled, o.ReadTimeout = enabled, time.Hour
						})
						f := locktest.Lockers["Mutex"](client, ttl)
						f.Lock()
						block(t, s, client)
						unlocksAtDeadline(t, f)
					})
				})
			}
		}
	}
}

// An unlock waits for a frozen server until unlockTimeout after its context ends, by
// the real clock even with WithClock. The lock is released when the server resumes.
func TestUnlockWaitsForAFrozenServer(t *testing.T) {
	const frozen, second = 2500 * time.Millisecond, time.Second
	for name, c := range map[string]struct {
		deadline, took time.Duration
		err            error
		opts           []warlock.Option
	}{
		"in time":          {deadline: time.Minute, took: frozen},
		"just in time":     {deadline: frozen - second/2, took: frozen},
		"the context ends": {deadline: second, took: 2 * second, err: context.DeadlineExceeded},
		"context is done":  {took: second, err: context.DeadlineExceeded},
		"on a fake clock": {took: second, err: warlock.ErrUnavailable,
			opts: []warlock.Option{warlock.WithClock(clockwork.NewFakeClock())}},
	} {
		forLockers(t, name, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			f := newLocker(s.Client(retryAtOnce), time.Minute, c.opts...)
			f.Lock()
			s.Pause()
			time.AfterFunc(frozen, s.Resume)
			mustMatch(t, returnsAfter(deadlineIn(t, c.deadline), t, c.took, f.UnlockContext), c.err)
			time.Sleep(frozen - c.took)
			locktest.AssertOnlyFences(t, s)
		})
	}
}

func TestUnlockWaitsForASecond(t *testing.T) {
	forLockers(t, "", func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(s.Client(), time.Minute)
		f.Lock()
		s.Pause()
		began := time.Now()
		f.Unlock()
		if time.Since(began) != unlockTimeout {
			t.Errorf("Unlock took %v", time.Since(began))
		}
	})
}

// A waiter counts its lease from its last request, but the server counts from
// the grant. So a rejected release must be retried past the holder's deadline.
func TestReleaseIsRetriedUntilKeyExpires(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl, early = 10 * time.Second, 100 * time.Millisecond
		first := locktest.NewMutex(s, ttl)
		second := warlock.NewMutex(s.Client(failFast), locktest.Key, ttl, warlock.WithoutRenewal())
		first.Lock()
		locked := goCall(t.Context(), second.LockContext)
		time.Sleep(ttl / 4) // shorter than the poll interval
		first.Unlock()
		succeedsBy(t, 0, locked)
		time.Sleep(time.Until(second.Lease().Deadline()) - early)
		s.Link.SetError("READONLY You can't write against a read only replica.")
		mustMatch(t, returnsAfter(t.Context(), t, early, second.UnlockContext), warlock.ErrUnavailable)
		time.Sleep(time.Second)
		if s.Get(locktest.Key) == "" {
			t.Fatal("the key has expired")
		}
		s.Link.SetError("")
		redistest.Within(t, maxPoll, keyIsGone(s), "the lock is released")
	})
}

// A background release is abandoned after one TTL, when the lease must have expired.
func TestBackgroundReleaseIsBounded(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 2 * time.Second
		client, log := s.Client(oneConnection(time.Hour)), new(redistest.Log)
		m := warlock.NewMutex(client, locktest.Key, ttl,
			warlock.WithoutRenewal(), warlock.WithLogger(log.Logger()))
		m.Lock()
		defer takeConnection(t, client)()
		time.Sleep(ttl)
		mustMatch(t, returnsAfter(t.Context(), t, 0, m.UnlockContext), warlock.ErrLeaseLost)
		redistest.After(t, ttl, func() bool { return log.Count(`release failed" op=cleanup`) > 0 },
			"the release is abandoned")
	})
}

// With a fake clock, the lock's TTL does not limit how long Redis may take to reply.
func TestCallsOnAFakeClockWaitForRedis(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 10 * time.Millisecond
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithClock(clockwork.NewFakeClock()))
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(10 * ttl) }))
		if ok, err := m.TryLockContext(t.Context()); !ok {
			t.Fatalf("TryLockContext: %v", err)
		}
		s.Do("PERSIST", locktest.Key) // as if the server used the fake clock too
		locktest.Unlock(t, m)
	})
}
