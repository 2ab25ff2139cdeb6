package contract_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests lose requests and replies on the way to the server.

func TestAcquisitionWhoseReplyIsLostIsHeld(t *testing.T) {
	for name, change := range map[string]func(*redis.Options){
		"go-redis asks again": func(*redis.Options) {},
		"we ask again":        locktest.NoRetries,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long)) // loads the scripts
				line := new(redistest.Line)
				m := warlock.NewMutex(line.Client(s, change), locktest.Key, locktest.Long)
				line.BreakFirst(1, redistest.Cut)
				l := locktest.Lock(t, m)
				if s.Get(locktest.Key) != l.ID() {
					t.Errorf("the key holds %q, want %q", s.Get(locktest.Key), l.ID())
				}
				locktest.Unlock(t, m)
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// Promise: nothing is left. An acquisition that is given up before its reply
// came is released.
func TestPromiseNothingIsLeftOfWhatWasGivenUp(t *testing.T) {
	tries := map[string]func(m *warlock.Mutex, ctx context.Context) error{
		"LockContext":    func(m *warlock.Mutex, ctx context.Context) error { return m.LockContext(ctx) },
		"TryLockContext": func(m *warlock.Mutex, ctx context.Context) error { _, err := m.TryLockContext(ctx); return err },
	}
	for name, try := range tries {
		t.Run(name, func(t *testing.T) {
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long))
				line := new(redistest.Line)
				m := warlock.NewMutex(line.Client(s, locktest.Impatient), locktest.Key, locktest.Long)
				line.Break(func(int) redistest.Fault { return redistest.Unanswered })
				ctx, cancel := context.WithCancel(t.Context())
				done := locktest.Result(func() error { return try(m, ctx) })
				redistest.Eventually(t, func() bool { return s.Get(locktest.Key) != "" }, "the request is carried out")
				cancel()
				line.Break(nil)
				if err := locktest.Wait(t, done, name+" returns"); !errors.Is(err, context.Canceled) && name == "LockContext" {
					t.Errorf("%s: %v", name, err)
				} else if err == nil {
					t.Errorf("%s succeeded without an answer", name)
				}
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// Nobody waits for an answer longer than the context says, though go-redis
// would.
func TestCallsEndWithTheirContext(t *testing.T) {
	t.Parallel() // it mostly waits
	type call func(ctx context.Context, client *redis.Client, l *warlock.Lease) error
	for name, call := range map[string]call{
		"LockContext": func(ctx context.Context, client *redis.Client, _ *warlock.Lease) error {
			return warlock.NewMutex(client, locktest.Key, locktest.Long).LockContext(ctx)
		},
		"TryLockContext": func(ctx context.Context, client *redis.Client, _ *warlock.Lease) error {
			_, err := warlock.NewMutex(client, locktest.Key, locktest.Long).TryLockContext(ctx)
			return err
		},
		"Lease.Extend": func(ctx context.Context, _ *redis.Client, l *warlock.Lease) error {
			return l.Extend(ctx, 2*locktest.Long)
		},
		"Extend": func(ctx context.Context, client *redis.Client, l *warlock.Lease) error {
			return warlock.Extend(ctx, client, locktest.Key, l.ID(), 2*locktest.Long)
		},
		"Release": func(ctx context.Context, client *redis.Client, l *warlock.Lease) error {
			return warlock.Release(ctx, client, locktest.Key, l.ID())
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Line)
				client := line.Client(s, func(o *redis.Options) { o.ReadTimeout = -1 })
				l := locktest.Lock(t, warlock.NewMutex(client, locktest.Key, locktest.Long))
				sent := make(chan struct{}, 1)
				line.Break(func(int) redistest.Fault {
					select {
					case sent <- struct{}{}:
					default:
					}
					return redistest.Lost
				})
				ctx, cancel := context.WithCancel(t.Context())
				done := locktest.Result(func() error { return call(ctx, client, l) })
				locktest.Wait(t, sent, "the request is sent")
				cancel()
				err := locktest.Wait(t, done, name+" returns")
				if !errors.Is(err, context.Canceled) {
					t.Fatalf("%s: %v, want context.Canceled", name, err)
				}
				locktest.Contains(t, err.Error(), `"invoice:42"`)
			})
		})
	}
}

// Who waited in vain learns what was wrong, also if the context ended during a
// try.
func TestEndOfAWaitNamesTheTrouble(t *testing.T) {
	t.Parallel() // it mostly waits
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long)) // loads the scripts
		line := new(redistest.Line)
		m := warlock.NewMutex(line.Client(s, locktest.NoRetries, func(o *redis.Options) { o.ReadTimeout = 300 * time.Millisecond }), locktest.Key, locktest.Long)
		second := make(chan struct{})
		line.Break(func(n int) redistest.Fault {
			switch n {
			case 1:
				return redistest.Cut
			case 2:
				close(second)
			}
			return redistest.Lost
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { return m.LockContext(ctx) })
		locktest.Wait(t, second, "the second try is sent")
		cancel()
		line.Break(nil)
		err := locktest.Wait(t, done, "LockContext returns")
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("LockContext: %v", err)
		}
		locktest.Contains(t, err.Error(), "the last try failed")
		locktest.OnlyFence(t, s)
	})
}

// lastID returns the ID of the last acquisition, or release, that client asked
// for since lastID was called.
func lastID(client *redis.Client) (id func() string) {
	var last atomic.Value
	client.AddHook(redistest.Before(func(script redis.Cmder) {
		if !redistest.IsProbe(script) {
			last.Store(script.Args()[9])
		}
	}))
	return func() string { return last.Load().(string) }
}

// A request that was not answered, and is carried out late, takes the lock for
// nobody: it is released once more.
func TestStraysAreSwept(t *testing.T) {
	for name, ask := range map[string]func(t *testing.T, s *redistest.Server, m *warlock.Mutex, line *redistest.Line){
		"held": func(t *testing.T, _ *redistest.Server, m *warlock.Mutex, line *redistest.Line) {
			line.BreakFirst(1, redistest.Cut)
			locktest.LockOnce(t, m)
		},
		"handed on": func(t *testing.T, _ *redistest.Server, m *warlock.Mutex, line *redistest.Line) {
			asks, goOn := make(chan struct{}), make(chan struct{})
			line.Break(func(n int) redistest.Fault {
				if n > 1 {
					return redistest.None
				}
				close(asks)
				<-goOn
				return redistest.Cut
			})
			first := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
			locktest.Wait(t, asks, "one asks")
			second := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
			redistest.Eventually(t, func() bool { return locktest.AtTurn(m) > 0 }, "another waits behind it")
			close(goOn)
			for _, done := range []<-chan error{first, second} {
				if err := locktest.Wait(t, done, "LockContext returns"); err != nil {
					t.Fatal(err)
				}
				locktest.Unlock(t, m)
			}
		},
		"lost": func(t *testing.T, s *redistest.Server, m *warlock.Mutex, line *redistest.Line) {
			line.BreakFirst(1, redistest.Cut)
			l := locktest.Lock(t, m)
			if err := warlock.Release(t.Context(), s.Admin, locktest.Key, l.ID()); err != nil {
				t.Fatal(err)
			}
			if err := l.Extend(t.Context(), locktest.Long); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("Extend: %v", err)
			}
			if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
				t.Errorf("UnlockContext: %v", err)
			}
		},
		"given up": func(t *testing.T, _ *redistest.Server, m *warlock.Mutex, line *redistest.Line) {
			line.BreakFirst(1, redistest.Cut)
			if _, err := m.TryLockContext(t.Context()); err == nil {
				t.Error("TryLockContext succeeded without an answer")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Line)
				client := line.Client(s, locktest.NoRetries)
				clock := clockwork.NewFakeClock()
				m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithClock(clock))
				locktest.LockOnce(t, m)
				id := lastID(client)
				ask(t, s, m, line)
				redistest.Eventually(t, func() bool { return s.Get(locktest.Key) == "" }, "the lock is released")
				s.Do("SET", locktest.Key, id(), "PX", locktest.Long.Milliseconds()) // as the request would, if it came now
				redistest.Eventually(t, func() bool { clock.Advance(time.Second); return s.Get(locktest.Key) == "" }, "it is released again")
			})
		})
	}
}

func TestLimitedTriesThatFailLeaveNothing(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long))
		line := new(redistest.Line)
		m := warlock.NewMutex(line.Client(s, locktest.NoRetries), locktest.Key, locktest.Long, warlock.WithRetry(2, 0))
		line.Break(func(int) redistest.Fault { return redistest.Cut })
		if err := m.LockContext(locktest.Within(t)); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("LockContext: %v", err)
		}
		line.Break(nil)
		locktest.OnlyFence(t, s)
	})
}

// A reply that comes when the lease has run out is no lock.
func TestReplyAfterTheLease(t *testing.T) {
	// slow returns a Mutex of a ttl of a second whose first request takes as
	// long.
	slow := func(t *testing.T, s *redistest.Server) (timeline, *warlock.Mutex) {
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long)) // loads the scripts
		tl, line := newTimeline(s), new(redistest.Line)
		line.Break(func(n int) redistest.Fault {
			if n == 1 {
				tl.Advance(time.Second)
			}
			return redistest.None
		})
		return tl, warlock.NewMutex(line.Client(s), locktest.Key, time.Second, warlock.WithClock(tl))
	}
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		_, m := slow(t, s)
		ok, err := m.TryLockContext(locktest.Within(t))
		if ok || !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("TryLockContext: %v, %v, want ErrLeaseLost", ok, err)
		}
		locktest.OnlyFence(t, s)
	})
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		tl, m := slow(t, s)
		// It asks again when its mailbox is open, and is answered in time.
		if err := locktest.Wait(t, locktest.Result(func() error { return m.LockContext(locktest.Within(t)) }), "LockContext returns"); err != nil {
			t.Fatal(err)
		}
		if left := tl.Until(m.Lease().Deadline()); left < 900*time.Millisecond {
			t.Errorf("the lease is held for %v more", left)
		}
		locktest.Unlock(t, m)
	})
}

func TestUnlockWhoseReplyIsLost(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Line)
		m, next := warlock.NewMutex(line.Client(s), locktest.Key, locktest.Long), locktest.NewMutex(s, locktest.Long)
		locktest.LockOnce(t, m)
		locktest.Lock(t, m)
		requests := 0
		line.Break(func(n int) redistest.Fault {
			if requests = n; n == 1 {
				return redistest.Cut
			}
			locktest.Lock(t, next) // the first was carried out
			return redistest.None
		})
		locktest.Unlock(t, m)
		if requests != 2 {
			t.Errorf("%d requests were sent", requests)
		}
		if l := next.Lease(); l == nil || s.Get(locktest.Key) != l.ID() {
			t.Error("the newer lease does not stand")
		}
	})
}

// The first renewal waits for one answer, by a connection that is there. On a busy
// processor, each wait for the network takes seconds.
func TestFirstRenewalWaitsOnce(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				var waits atomic.Int32
				client := s.Client()
				client.AddHook(redistest.Hook{
					Dial: func(next redis.DialHook) redis.DialHook {
						return func(ctx context.Context, network, addr string) (net.Conn, error) {
							waits.Add(1)
							return next(ctx, network, addr)
						}
					},
					Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
						waits.Add(1)
						return next(ctx, cmd)
					},
					Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
						waits.Add(1)
						return next(ctx, cmds)
					},
				})
				f := newFace(client, locktest.Long)
				lease := locktest.LockFace(t, f)
				ends := lease.Deadline()
				waits.Store(0)
				time.Sleep(locktest.Long / 2)
				if !lease.Deadline().After(ends) || waits.Load() != 1 {
					t.Errorf("the renewal waited for the network %d times, and the lease ends %v later",
						waits.Load(), lease.Deadline().Sub(ends))
				}
				locktest.UnlockFace(t, f)
			})
		})
	}
}

// A renewal leaves the last idle connections to a program that uses half of them.
func TestRenewalBesideABusyProgram(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { o.PoolSize = 2 })
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long)
		k.Lock(locktest.ID)
		used := client.Conn()
		defer used.Close()
		if err := errors.Join(used.Ping(t.Context()).Err(), client.Ping(t.Context()).Err()); err != nil {
			t.Fatal(err)
		}
		before := client.PoolStats().PipelineStats.TotalConns
		time.Sleep(locktest.Long / 2)
		if after := client.PoolStats().PipelineStats.TotalConns; before != 0 || after != 1 {
			t.Errorf("there were %d connections for pipelines, and are %d", before, after)
		}
		k.Unlock(locktest.ID)
	})
}

func TestFailedRenewalIsRetried(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, fault := range map[string]redistest.Fault{
		"lost": redistest.Lost, "not answered": redistest.Unanswered, "cut": redistest.Cut,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 9 * time.Second
				line := new(redistest.Line)
				m := warlock.NewMutex(line.Client(s, locktest.NoRetries, func(o *redis.Options) { o.ReadTimeout = time.Second }), locktest.Key, ttl)
				l := locktest.Lock(t, m)
				broken := make(chan struct{})
				line.Break(func(int) redistest.Fault {
					line.Break(nil)
					close(broken)
					return fault
				})
				first := l.Deadline()
				locktest.Wait(t, broken, "a renewal is sent")
				redistest.Eventually(t, func() bool { return l.Deadline().After(first) }, "the lease is renewed")
				if err := l.Context().Err(); err != nil {
					t.Errorf("the lease ended: %v", context.Cause(l.Context()))
				}
				locktest.Unlock(t, m)
			})
		})
	}
}
