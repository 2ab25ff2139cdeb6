package contract_test

import (
	"context"
	"errors"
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
func unlocksAtDeadline(t *testing.T, m *warlock.Mutex) {
	t.Helper()
	err := returnsAfter(context.Background(), t, time.Until(m.Lease().Deadline()), m.UnlockContext)
	mustNotMatch(t, err, warlock.ErrLeaseLost, warlock.ErrNotHeld)
	locktest.Contains(t, err.Error(), `"invoice:42"`, "at the latest when its lease expires")
	if m.Lease() != nil {
		t.Error("there is still a lease")
	}
}

// ContextTimeoutEnabled does not bound user callbacks, so the library must.
func TestUnlockDoesNotWaitForCallbacks(t *testing.T) {
	for name, set := range stalledCallbacks {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				g := &stall{over: t.Context().Done()}
				m := warlock.NewMutex(s.Client(func(o *redis.Options) {
					o.ContextTimeoutEnabled = true
					set(o, g)
				}), locktest.Key, 300*time.Millisecond)
				m.Lock()
				g.on.Store(true)
				dropConnections(s)
				unlocksAtDeadline(t, m)
			})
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
		for _, ttl := range redistest.SampleFirst(100*time.Millisecond, 10*time.Second) {
			for _, enabled := range []bool{false, true} {
				t.Run(fmt.Sprint(name, "/", ttl, "/ContextTimeoutEnabled=", enabled), func(t *testing.T) {
					redistest.AllowPoolWaits(t)
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						client := s.Client(oneConnection(time.Hour), func(o *redis.Options) {
							o.ContextTimeoutEnabled, o.ReadTimeout = enabled, time.Hour
						})
						m := warlock.NewMutex(client, locktest.Key, ttl)
						m.Lock()
						block(t, s, client)
						unlocksAtDeadline(t, m)
					})
				})
			}
		}
	}
}

// An unlock waits for a frozen server until a second after its context ends, by the real clock
// even with WithClock. The lock is released when the server resumes.
func TestUnlockWaitsForAFrozenServer(t *testing.T) {
	const frozen, second = 2500 * time.Millisecond, time.Second
	for name, c := range map[string]struct {
		context   func(*testing.T, time.Duration) context.Context
		end, took time.Duration
		err       error
	}{
		"just in time": {deadlineIn, frozen - second/2, frozen, nil},
		"deadline":     {deadlineIn, second, 2 * second, context.DeadlineExceeded},
		"already done": {deadlineIn, 0, second, warlock.ErrUnavailable},
		"canceled":     {canceledIn, second / 20, second + second/20, context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				f := newLocker(s.Client(), time.Minute, warlock.WithClock(clockwork.NewFakeClock()))
				f.Lock()
				s.Pause()
				time.AfterFunc(frozen, s.Resume)
				mustMatch(t, returnsAfter(c.context(t, c.end), t, c.took, f.UnlockContext), c.err)
				time.Sleep(frozen - c.took)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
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

// Without a deadline, a release waits for 10 seconds instead of the TTL.
func TestReleaseWaitsTenSeconds(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, retained := s.Client(), locktest.RetainedMutex(t, s)
		l, err := warlock.Acquire(t.Context(), client, "lock", time.Hour)
		mustMatch(t, err, nil)
		sem := warlock.NewSemaphore(client, "semaphore", 2, time.Hour)
		acquirePermits(t, sem, 2)
		m := warlock.NewMutex(client, "mutex", time.Hour)
		m.Lock()
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		for _, call := range []contextCall{
			retained.Yield, l.Release, sem.ReleaseContext, m.UnlockContext,
		} {
			mustMatch(t, returnsAfter(t.Context(), t, 10*time.Second, call), warlock.ErrUnavailable)
		}
		err = returnsAfter(deadlineIn(t, 30*time.Second), t, 31*time.Second, sem.ReleaseContext)
		mustMatch(t, err, warlock.ErrUnavailable)
	})
}

// The unlocks that cannot return an error wait for a second, and then log it.
func TestUnlockWaitsForASecond(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var log redistest.Log
		k := locktest.NewKeyed(s, time.Hour, warlock.WithLogger(log.Logger()))
		k.Lock(locktest.ID)
		unlockAll, err := k.LockAll(t.Context(), "a", "b")
		mustMatch(t, err, nil)
		s.Link.Freeze()
		for _, unlock := range []func(){unlockAll, k.Locker(locktest.ID).Unlock} {
			start := time.Now()
			unlock()
			if took := time.Since(start); took != time.Second {
				t.Errorf("the unlock took %v, want 1s", took)
			}
		}
		locktest.Contains(t, log.String(), "release failed")
	})
}

// If Redis hangs during the work, Do returns the result after a second. The log reports a timeout,
// not a cancellation that nobody made.
func TestDoWaitsASecondForTheRelease(t *testing.T) {
	eachDo(t, func(t *testing.T, s *redistest.Server, newDo newDo) {
		var log redistest.Log
		do, result := newDo(s.Client(), warlock.WithLogger(log.Logger())), errors.New("the result")
		err := returnsAfter(deadlineIn(t, time.Hour), t, time.Second, func(ctx context.Context) error {
			return do(ctx, func(context.Context) error {
				s.Link.Freeze()
				return result
			})
		})
		if err != result {
			t.Errorf("got %v, want the function's result alone", err)
		}
		locktest.Contains(t, log.String(), "timed out waiting for Redis")
		if log.Count("release failed") != 1 || log.Count("context canceled") != 0 {
			t.Errorf("unexpected log output: %s", &log)
		}
	})
}
