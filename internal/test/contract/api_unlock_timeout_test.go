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

// inOutages runs test with a client and a function that makes its server fail, for each way
// to fail. It checks that one failed release is logged if wantLog is set, and none otherwise.
func inOutages(t *testing.T, wantLog bool,
	test func(t *testing.T, client redis.UniversalClient, log warlock.Option, fail func()),
) {
	for name, fail := range map[string]func(*redistest.Link){
		"down": (*redistest.Link).Down, "frozen": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				log, link := new(redistest.Log), new(redistest.Link)
				test(t, link.Client(s), warlock.WithLogger(log.Logger()), func() { fail(link) })
				if n := log.Count("release failed"); (n == 1) != wantLog {
					t.Errorf("the log has %d failed releases:\n%s", n, log)
				}
			})
		})
	}
}

// Without a deadline, a release waits for 10 seconds instead of the TTL. Only a Lock's is logged.
func TestReleaseWaitsTenSeconds(t *testing.T) {
	const key, ttl = locktest.Key, time.Hour
	type release = func(context.Context) error
	for name, lock := range map[string]func(*testing.T, redis.UniversalClient, warlock.Option) release{
		"Lock": func(t *testing.T, c redis.UniversalClient, o warlock.Option) release {
			l, err := warlock.Acquire(t.Context(), c, key, ttl, o)
			mustMatch(t, err, nil)
			return l.Release
		},
		"Mutex": func(t *testing.T, c redis.UniversalClient, o warlock.Option) release {
			m := warlock.NewMutex(c, key, ttl, o)
			m.Lock()
			return m.UnlockContext
		},
		"Semaphore": func(t *testing.T, c redis.UniversalClient, o warlock.Option) release {
			sem := warlock.NewSemaphore(c, key, 2, ttl, o)
			mustMatch(t, sem.Acquire(t.Context()), nil)
			return sem.ReleaseContext
		},
	} {
		t.Run(name, func(t *testing.T) {
			for deadline, want := range map[time.Duration]time.Duration{
				0: 10 * time.Second, 30 * time.Second: 31 * time.Second,
			} {
				inOutages(t, name == "Lock",
					func(t *testing.T, c redis.UniversalClient, o warlock.Option, fail func()) {
						release, ctx := lock(t, c, o), t.Context()
						fail()
						if deadline > 0 {
							ctx = deadlineIn(t, deadline)
						}
						mustMatch(t, returnsAfter(ctx, t, want, release), warlock.ErrUnavailable)
					})
			}
		})
	}
}

func TestLockAllWaitsASecondForTheRelease(t *testing.T) {
	inOutages(t, true, func(t *testing.T, c redis.UniversalClient, o warlock.Option, fail func()) {
		unlock, err := warlock.NewKeyed(c, locktest.Prefix, time.Hour, o).LockAll(t.Context(), "a", "b")
		mustMatch(t, err, nil)
		fail()
		start := time.Now()
		unlock()
		if time.Since(start) != time.Second {
			t.Errorf("unlock took %v, want 1s", time.Since(start))
		}
	})
}

func TestYieldWaitsTenSeconds(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.RetainedMutex(t, s)
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		mustMatch(t, returnsAfter(t.Context(), t, 10*time.Second, m.Yield), warlock.ErrUnavailable)
	})
}

// Do's unlock gets no reply. The log reports a timeout, not a cancellation that nobody made.
func TestDoUnlockWithoutReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link, log := new(redistest.Link), new(redistest.Log)
		m := warlock.NewMutex(link.Client(s), locktest.Key, time.Minute, warlock.WithLogger(log.Logger()))
		if err := m.Do(t.Context(), func(context.Context) error {
			link.FailNext(100, redistest.Dropped)
			return nil
		}); err != nil {
			t.Error(err)
		}
		link.InjectFaults(nil)
		if log.Count("timed out waiting for Redis") != 1 || log.Count("context canceled") != 0 {
			t.Errorf("unexpected log output: %s", log)
		}
	})
}

// If Redis goes away during the work, every form of Do returns the result after a second.
func TestDoWaitsASecondForTheRelease(t *testing.T) {
	const key, ttl = locktest.Key, time.Hour
	type work = func(context.Context) error
	tried := func(_ bool, err error) error { return err }
	for name, do := range map[string]func(
		context.Context, redis.UniversalClient, warlock.Option, work,
	) error{
		"Do": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.Do(ctx, c, key, ttl, fn, o)
		},
		"TryDo": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return tried(warlock.TryDo(ctx, c, key, ttl, fn, o))
		},
		"Mutex": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewMutex(c, key, ttl, o).Do(ctx, fn)
		},
		"RDo": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewRWMutex(c, key, ttl, o).RDo(ctx, fn)
		},
		"Keyed": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return tried(warlock.NewKeyed(c, key, ttl, o).TryDo(ctx, "a", fn))
		},
		"DoAll": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewKeyed(c, key, ttl, o).DoAll(ctx, []string{"a", "b"}, fn)
		},
		"permit": func(ctx context.Context, c redis.UniversalClient, o warlock.Option, fn work) error {
			return warlock.NewSemaphore(c, key, 2, ttl, o).Do(ctx, fn)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inOutages(t, true, func(t *testing.T, c redis.UniversalClient, o warlock.Option, fail func()) {
				result := errors.New("the result")
				err := returnsAfter(deadlineIn(t, ttl), t, time.Second, func(ctx context.Context) error {
					return do(ctx, c, o, func(context.Context) error { fail(); return result })
				})
				if err != result {
					t.Errorf("got %v, want the function's result alone", err)
				}
			})
		})
	}
}

func TestUnlockWithAContextThatIgnoresItsDeadline(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		m := warlock.NewMutex(wrap(link.Client(s)), "invoice:42", 2*time.Second)
		m.Lock()
		deadline := m.Lease().Deadline()
		request, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		link.Freeze()
		err := m.UnlockContext(neverDone{request})
		if late := time.Since(deadline); late != 0 || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("UnlockContext returned %v, %v after the lease's deadline; "+
				"want ErrUnavailable at the deadline", err, late)
		}
		link.Thaw()
		s.WaitIdle()
	})
}

// neverDone is like context.WithoutCancel, but still reports its parent's deadline.
type neverDone struct{ context.Context }

func (neverDone) Done() <-chan struct{} { return nil }
func (neverDone) Err() error            { return nil }

// The second counts from the cancellation, whatever the release is waiting for at that moment.
func TestUnlockWaitsASecondAfterCancellation(t *testing.T) {
	const ms = time.Millisecond
	for _, after := range []time.Duration{ms, 50 * ms, 550 * ms, 1550 * ms} {
		t.Run(after.String(), func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				link := new(redistest.Link)
				m := warlock.NewMutex(link.Client(s), "invoice:42", time.Minute)
				m.Lock()
				link.Freeze()
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(after, cancel)
				err := returnsAfter(ctx, t, after+time.Second, m.UnlockContext)
				if !errors.Is(err, context.Canceled) || !errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("got %v, want ErrUnavailable and the context's error", err)
				}
				link.Thaw()
				s.WaitIdle()
			})
		})
	}
}
