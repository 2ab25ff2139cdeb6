package quorum_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Tests of whether a call that fails blames a holder, Redis, or neither.

// A canceled call does not report an outage while a majority is healthy.
func TestPromiseCancellationIsNotAnOutage(t *testing.T) {
	for down := range 2 {
		inBubble(t, func(t *testing.T, s servers) {
			p := s.process(failFast)
			p.setRTT(10 * ms)
			for _, link := range p.links[:down] {
				link.Down()
			}
			for name, call := range map[string]func(context.Context) error{
				"a wait":      p.mutex().LockContext,
				"a try":       refused(p.mutex().TryLockContext),
				"with epochs": p.guardedMutex().LockContext,
				"DoAll": func(ctx context.Context) error {
					return p.keyed().DoAll(ctx, []string{locktest.ID, "43"},
						func(context.Context) error { return nil })
				},
			} {
				err := call(cancelAfter(t, ms))
				if !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("%s, %d down: got %v, want only a cancellation", name, down, err)
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

// A canceled call reports an outage once a majority refuses connections, or owes a reply.
func TestCancellationWithoutAMajority(t *testing.T) {
	for name, fail := range map[string]func(*redistest.Link){
		"down": (*redistest.Link).Down, "frozen": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process()
				warmUp(t, p.mutex())
				for _, link := range p.links[1:] {
					fail(link)
					defer link.Thaw()
				}
				var err error
				for range 2 { // the first leaves a request without a reply
					err = p.mutex().LockContext(cancelAfter(t, 50*ms))
					time.Sleep(time.Second)
				}
				if !errors.Is(err, context.Canceled) || !errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("got %v, want a cancellation and an outage", err)
				}
			})
		})
	}
}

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
		p.delay(server, redistest.IsBallot, ms)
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

			wantBusy(t, m.LockContext(cancelAfter(t, d)), context.Canceled)
			time.Sleep(20 * ms)
		}
	})
}

// Two attempts give up while the second ballot is slow. Only the earlier one has seen a refusal.
func TestPromiseAnEarlierBallotRefusesNoTry(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, m := splitVotes(t, s, []int{1, 2}, warlock.WithRetry(2, ttl), warlock.WithMaxWait(20*ms))
		began := time.Now()
		isLater := func(cmd redis.Cmder) bool {
			return redistest.IsBallot(cmd) && time.Since(began) > ms
		}
		for server := range s {
			p.delay(server, isLater, 30*ms)
		}
		first := start(t, m.LockContext)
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
		ctx := cancelAfter(t, 2250*ms) // a ballot that fails is sent twice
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

// Only server 0 has a holder, and the call gives up while its ballot waits for server 2. It cannot
// tell that from a held lock. The quorum is unavailable only if server 1 has not replied either.
func TestGiveUpDuringABallot(t *testing.T) {
	for frozen, want := range map[int]error{1: warlock.ErrNotAcquired, 2: warlock.ErrUnavailable} {
		inBubble(t, func(t *testing.T, s servers) {
			p, m := s.contender(t)
			s[0].Do("SET", key, "other", "PX", 1000)
			for _, link := range p.links[len(s)-frozen:] {
				link.Freeze()
			}
			err := m.WithMaxWait(5 * ms).LockContext(t.Context())
			if frozen == 1 {
				wantBusy(t, err, want)
			} else if !errors.Is(err, want) {
				t.Errorf("%d frozen: got %v, want %v", frozen, err, want)
			}
		})
	}
}

// An attempt that begins during another's ballot needs a later ballot to find the lock busy.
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
