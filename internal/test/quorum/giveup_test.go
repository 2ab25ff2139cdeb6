package quorum_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// splitVotes returns a Mutex for which only server 0 votes. The servers in slow take 1 ms to answer
// a ballot.
func splitVotes(
	t *testing.T, s servers, slow []int, opts ...warlock.Option,
) (*process, *warlock.Mutex) {
	p := s.process()
	noPolls := warlock.WithRetry(0, ttl) // their times are random
	m := p.mutex(append([]warlock.Option{noPolls}, opts...)...)
	warmUp(t, m)
	for _, server := range s[1:] {
		server.Do("SET", key, "other", "PX", 3000)
	}
	for _, server := range slow {
		p.intercept(server, func(cmd redis.Cmder) bool {
			if redistest.IsBallot(cmd) {
				time.Sleep(ms)
			}
			return true
		})
	}
	return p, m
}

// wantBusy fails the test unless err matches want, names the holder, and does not blame Redis.
func wantBusy(t *testing.T, err, want error) {
	t.Helper()
	busy, ok := errors.AsType[*warlock.BusyError](err)
	if !ok || busy.Holder != "other" || !errors.Is(err, want) ||
		errors.Is(err, warlock.ErrUnavailable) {
		t.Errorf("got %v, want %v and the holder", err, want)
	}
}

// A vote return that hangs does not delay a call that gives up.
func TestLockDoesNotWaitForAVoteReturnPastItsDeadline(t *testing.T) {
	for name, c := range map[string]struct {
		slow    []int
		timeout time.Duration
		cleanup time.Duration // a try waits that long for its vote to be returned
		opts    []warlock.Option
	}{
		"the vote comes first": {slow: []int{1, 2}, timeout: 600 * ms},
		"the vote comes last":  {slow: []int{0}, timeout: 600 * ms},
		"a try": {
			slow: []int{1, 2}, timeout: 600 * ms, opts: []warlock.Option{warlock.WithRetry(2, ttl)},
			cleanup: 100 * ms,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p, m := splitVotes(t, s, c.slow, c.opts...)
				p.intercept(0, func(cmd redis.Cmder) bool {
					if redistest.IsVoteReturn(cmd) {
						time.Sleep(2 * time.Second)
					}
					return true
				})
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				began := time.Now()
				wantBusy(t, m.LockContext(ctx), context.DeadlineExceeded)
				if took := time.Since(began); took != c.timeout+c.cleanup {
					t.Errorf("LockContext returned after %v", took)
				}
				time.Sleep(ttl)
			})
		})
	}
}

// After split votes a try pauses and starts another ballot. Whenever its time ends, the
// lock was busy.
func TestPromiseSplitVotesAreNoOutage(t *testing.T) {
	const step = 50 * time.Microsecond // half of the shortest pause
	inBubble(t, func(t *testing.T, s servers) {
		_, m := splitVotes(t, s, []int{1, 2}, warlock.WithRetry(2, ttl))
		for d := ms + step; d < 5*ms; d += 10 * step {
			ctx, cancel := context.WithTimeout(t.Context(), d) // sent in the background
			wantBusy(t, m.LockContext(ctx), context.DeadlineExceeded)
			cancel()
			time.Sleep(20 * ms)

			ctx, cancel = context.WithCancel(t.Context())
			time.AfterFunc(d, cancel)
			wantBusy(t, m.LockContext(ctx), context.Canceled)
			time.Sleep(20 * ms)
		}
	})
}

// An attempt that comes during another's ballots learns from the next one that the lock is busy.
// That takes at most a ballot, the return of its votes, a pause of two round trips, and a ballot.
func TestPromiseAnotherTrysBallotsAreNoOutage(t *testing.T) {
	const roundTrip = 20 * ms
	inBubble(t, func(t *testing.T, s servers) {
		p := s.distantProcess()
		p.links[0].SetDelay(9 * ms) // its vote comes first, so the ballot counts as split
		m := p.mutex(warlock.WithRetry(2, ttl), warlock.WithMaxWait(5*roundTrip+ms))
		warmUp(t, p.mutex())
		for _, server := range s[1:] {
			server.Do("SET", key, "other", "PX", time.Hour.Milliseconds())
		}
		for d := ms; d < 10*roundTrip; d += roundTrip / 4 {
			first := locktest.Go(func() error {
				_, err := m.TryLockContext(t.Context())
				return err
			})
			time.Sleep(d)
			wantBusy(t, m.LockContext(t.Context()), warlock.ErrNotAcquired)
			if err := <-first; err != nil {
				t.Errorf("TryLockContext: %v", err)
			}
			time.Sleep(time.Second)
		}
	})
}

// Two attempts give up while the second ballot is slow. Only the earlier one has seen a refusal.
func TestPromiseAnEarlierBallotRefusesNoTry(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := splitVotes(t, s, []int{1, 2}, warlock.WithRetry(2, ttl), warlock.WithMaxWait(20*ms))
		began := time.Now()
		for server := range s {
			p.intercept(server, func(cmd redis.Cmder) bool {
				if redistest.IsBallot(cmd) && time.Since(began) > ms {
					time.Sleep(30 * ms)
				}
				return true
			})
		}
		first := locktest.Go(func() error { return m.LockContext(t.Context()) })
		time.Sleep(ms / 2)
		if err := m.LockContext(t.Context()); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("the later call returned %v, want ErrUnavailable", err)
		}
		wantBusy(t, <-first, warlock.ErrNotAcquired)
		time.Sleep(ttl)
	})
}

// Readers on two servers split the votes of a writer's try. A reader gives up behind that try.
func TestPromiseAWritersBallotRefusesNoReader(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.distantProcess()
		p.links[0].SetDelay(9 * ms) // its vote comes first, so the ballot counts as split
		k := warlock.NewQuorumKeyed(p.clients, locktest.Prefix, ttl, warlock.QuorumPersistent(),
			warlock.WithRetry(2, ttl), warlock.WithMaxWait(101*ms))
		warmUp(t, p.mutex())
		rival := s.process(failFast)
		rival.links[0].Down()
		readers := rival.keyed()
		readers.RLock(locktest.ID)
		defer readers.RUnlock(locktest.ID)

		go k.TryLock(locktest.ID)
		time.Sleep(ms)
		if err := k.RLockContext(t.Context(), locktest.ID); err == nil {
			t.Error("the reader got the lock, so this test no longer times out behind a ballot")
		} else if errors.Is(err, warlock.ErrNotAcquired) {
			t.Errorf("only readers hold the lock, but RLockContext returned %v", err)
		}
		time.Sleep(time.Second)
	})
}

// A try whose votes are split only starts another ballot if a call still waits for it.
// A try that comes during the request then gets one of its own.
func TestNoBallotAfterACallHasGivenUp(t *testing.T) {
	for name, c := range map[string]struct {
		timeout, want time.Duration // want is 0 if it includes a random pause
		secondCallIn  int64         // the ballot during which another try comes, or 0
		wantBallots   int64
	}{
		"during the ballot": {timeout: ms / 2, want: ms, wantBallots: 1},
		"during the pause":  {timeout: ms + ms/20, wantBallots: 1},
		"another call came": {timeout: ms / 2, secondCallIn: 1, wantBallots: 3 + 3},
		"it came last":      {timeout: ttl, secondCallIn: 3, wantBallots: 3 + 3},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p, m := splitVotes(t, s, []int{1, 2})
				var ballots atomic.Int64
				p.intercept(0, func(cmd redis.Cmder) bool {
					if redistest.IsBallot(cmd) && ballots.Add(1) == c.secondCallIn {
						time.AfterFunc(3*ms/4, func() { m.TryLock() })
					}
					return true
				})
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				began := time.Now()
				locked, err := m.TryLockContext(ctx)
				if took := time.Since(began); locked || c.want > 0 && took != c.want {
					t.Errorf("TryLockContext returned %v, %v after %v", locked, err, took)
				}
				time.Sleep(ttl)
				if got := ballots.Load(); got != c.wantBallots {
					t.Errorf("got %d ballots, want %d", got, c.wantBallots)
				}
			})
		})
	}
}

// A call that cancels its own request has learned nothing about the servers.
func TestCancellationDuringASecondBallot(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := splitVotes(t, s, []int{1, 2})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		began := time.Now()
		p.intercept(0, func(cmd redis.Cmder) bool {
			if redistest.IsBallot(cmd) && time.Since(began) > 0 {
				cancel()
			}
			return true
		})
		_, err := m.TryLockContext(ctx)
		wantBusy(t, err, context.Canceled)
		time.Sleep(ttl)
	})
}

// The first attempt is refused, the second fails, and the caller cancels the third.
func TestPromiseAnOldRefusalHidesNoOutage(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := splitVotes(t, s, nil, warlock.WithRetry(9, time.Second))
		began := time.Now()
		for server := range s {
			p.intercept(server, func(cmd redis.Cmder) bool {
				if time.Since(began) < time.Second || !redistest.IsBallot(cmd) {
					return true
				}
				time.Sleep(100 * ms)
				return false
			})
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		time.AfterFunc(2250*ms, cancel) // a ballot that fails is sent twice
		if err := m.LockContext(ctx); !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("LockContext: %v, want ErrUnavailable", err)
		}
		time.Sleep(2 * ttl)
	})
}

// A failed minority is no reason to blame Redis when the time of LockAll ends during a request.
func TestLockAllIsBusyWithAServerDown(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process(failFast)
		k := p.keyed() // first, so that the warm quorum is not garbage collected
		warmUp(t, p.mutex())
		p.links[0].Down()
		for server := 1; server < len(s); server++ {
			s[server].Do("SET", key, "other", "PX", 3000)
			p.links[server].SetDelay(5 * ms)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 15*ms) // the attempt takes 10 ms
		defer cancel()
		_, err := k.LockAll(ctx, locktest.ID)
		wantBusy(t, err, context.DeadlineExceeded)
		time.Sleep(2 * ttl)
	})
}

// Servers 0 and 2 have a holder. The call gives up while its ballot waits for server 2.
// The quorum is unavailable only if server 1 has not replied either.
func TestGiveUpDuringABallot(t *testing.T) {
	for frozen, want := range map[int]error{1: warlock.ErrNotAcquired, 2: warlock.ErrUnavailable} {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.contender(t)
			s[0].Do("SET", key, "holder", "PX", "1000")
			s[2].Do("SET", key, "holder", "PX", "1000")
			for i := range frozen {
				freeze(2-i, p)
			}
			err := p.mutex(warlock.WithMaxWait(5 * ms)).LockContext(t.Context())
			if !errors.Is(err, want) {
				t.Errorf("%d frozen: got %v, want %v", frozen, err, want)
			}
		})
	}
}

// distantProcess returns a process whose round trips take 20 ms.
func (s servers) distantProcess() *process {
	p := s.process()
	for _, link := range p.links {
		link.SetDelay(10 * ms)
	}
	return p
}

// cancelAfter returns a context without a deadline that is canceled after d.
func cancelAfter(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}

// Whenever the first call is canceled, the one behind it gets the lock from the same request.
func TestPromiseACanceledCallDelaysNoOther(t *testing.T) {
	for name, warm := range map[string]bool{"a new quorum": false, "a warm quorum": true} {
		t.Run(name, func(t *testing.T) {
			newMutex := func(t *testing.T, s servers) *warlock.Mutex {
				m := s.distantProcess().guardedMutex()
				if warm {
					warmUp(t, m)
				}
				return m
			}
			var alone time.Duration
			inBubble(t, func(t *testing.T, s servers) {
				m, began := newMutex(t, s), time.Now()
				locktest.Lock(t, m)
				alone = time.Since(began)
				locktest.Unlock(t, m)
			})
			for d := 5 * ms; d < alone; d += 10 * ms {
				inBubble(t, func(t *testing.T, s servers) {
					m := newMutex(t, s)
					first := locktest.Go(func() error { return m.LockContext(cancelAfter(t, d)) })
					synctest.Wait()
					second := start(t, m.LockContext)
					err := locktest.WaitExactly(t, d, first, "the first call")
					if !errors.Is(err, context.Canceled) {
						t.Fatalf("the first call returned %v", err)
					}
					wantAfter(t, alone-d, "the second call", second)
					locktest.Unlock(t, m)
				})
			}
		})
	}
}

// A process may exit as soon as its canceled calls have returned, so the last one waits for the
// ballot and for the release.
func TestCanceledCallsLeaveNoVotes(t *testing.T) {
	lock := func(ctx context.Context, m *warlock.Mutex) error { return m.LockContext(ctx) }
	try := func(ctx context.Context, m *warlock.Mutex) error {
		_, err := m.TryLockContext(ctx)
		return err
	}
	for name, c := range map[string]struct {
		call  func(context.Context, *warlock.Mutex) error
		calls int
	}{
		"one call":      {call: lock, calls: 1},
		"several calls": {call: lock, calls: 8},
		"one try":       {call: try, calls: 1},
		"several tries": {call: try, calls: 8},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				m := s.distantProcess().mutex()
				warmUp(t, m)
				ctx, began := cancelAfter(t, 15*ms), time.Now()
				var calls sync.WaitGroup
				for range c.calls {
					calls.Go(func() {
						if err := c.call(ctx, m); !errors.Is(err, context.Canceled) {
							t.Errorf("got %v, want context.Canceled", err)
						}
					})
				}
				calls.Wait()
				if took := time.Since(began); took != 40*ms {
					t.Errorf("the calls took %v, want two round trips", took)
				}
				s.wantOnlyFences(t)
			})
		})
	}
}

// A process's first request takes 8 round trips, and begins with the servers' epochs. Whenever the
// call is canceled, no server has a vote for it once it has returned.
func TestACanceledFirstCallLeavesNoVotes(t *testing.T) {
	for d := 5 * ms; d < 160*ms; d += 10 * ms {
		t.Run(d.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				m := s.distantProcess().guardedMutex()
				if err := m.LockContext(cancelAfter(t, d)); !errors.Is(err, context.Canceled) {
					t.Fatalf("got %v, want context.Canceled", err)
				}
				for range 20 {
					s.wantHolder(t, "")
					time.Sleep(10 * ms)
				}
			})
		})
	}
}

// A request that was cut short is no sign that Redis is failing, so the next call waits too.
func TestASecondCanceledCallLeavesNoVotes(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		m := s.distantProcess().guardedMutex()
		for _, d := range []time.Duration{15 * ms, 55 * ms} {
			if err := m.LockContext(cancelAfter(t, d)); !errors.Is(err, context.Canceled) {
				t.Fatalf("got %v, want context.Canceled", err)
			}
			s.wantHolder(t, "")
			time.Sleep(time.Second)
		}
	})
}

// A call that waits does not call its logger, so a panic there does not affect it.
func TestLoggerPanicsDuringACall(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process(failFast)
		logger := slog.New(slog.NewTextHandler(new(panicsOnce), nil))
		m := p.mutex(warlock.WithLogger(logger))
		warmUp(t, m)
		p.links[0].Down()
		p.links[1].Down()
		if err := m.LockContext(cancelAfter(t, time.Second)); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want context.Canceled", err)
		}
		p.links[0].Up()
		p.links[1].Up()
		time.Sleep(2 * ttl)
		s.wantOnlyFences(t)
	})
}

// A panicsOnce is a writer whose first Write panics.
type panicsOnce struct{ once sync.Once }

func (w *panicsOnce) Write(b []byte) (int, error) {
	w.once.Do(func() { panic("logger panic") })
	return len(b), nil
}
