package contract_test

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of what comes late, or ends early, or is never answered.

// Promise: exclusion. A lease that was extended stands to its end, though a
// later reader of its process has a shorter one.
func TestPromiseAnExtendedReadLeaseOutlivesLaterOnes(t *testing.T) {
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		tl := newTimeline(s)
		const ttl = time.Second
		rw, writer := locktest.NewRW(s, ttl, warlock.WithoutRenewal(), warlock.WithClock(tl)), locktest.NewMutex(s, locktest.Long)
		old := locktest.RLock(t, rw)
		if err := old.Extend(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		written := locktest.Result(func() error { return writer.LockContext(ctx) })
		locktest.Queues(t, s, 1)
		read := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) }) // behind the writer
		redistest.Eventually(t, func() bool { return locktest.AtTurn(rw) == 1 && locktest.Asleep(s) == 1 }, "both wait")
		s.Settle()
		cancel()
		if err := locktest.Wait(t, written, "the writer gives up"); !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		letIn(t, tl, read)
		for range 10 { // the later lease runs out first
			tl.pass(ttl)
			if err := old.Context().Err(); err != nil {
				t.Fatalf("the extended lease ended: %v", err)
			}
			if ok, err := writer.TryLockContext(t.Context()); ok || err != nil {
				t.Fatalf("a writer beside the reader: %v, %v", ok, err)
			}
		}
		for range 2 {
			if err := rw.RUnlockContext(locktest.Within(t)); err != nil && !errors.Is(err, warlock.ErrLeaseLost) {
				t.Error(err)
			}
		}
	})
}

// Who gives up while its request is under way leaves nothing behind when it
// returns, if Redis answers soon.
func TestGiveUpWhileAnAnswerIsOnItsWay(t *testing.T) {
	for name, held := range map[string]bool{"free": false, "held": true} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, client := locktest.NewMutex(s, locktest.Long), s.Client()
				m := warlock.NewMutex(client, locktest.Key, locktest.Long)
				locktest.LockOnce(t, m) // connects
				want := ""
				if held {
					want = locktest.Lock(t, holder).ID()
				}
				ctx, cancel := context.WithCancel(t.Context())
				client.AddHook(redistest.Hook{Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
					err := next(ctx, cmd)
					cancel() // when the server has answered, and the client does not know
					<-time.After(15 * time.Millisecond)
					return err
				}})
				if err := m.LockContext(ctx); !errors.Is(err, context.Canceled) {
					t.Errorf("LockContext: %v", err)
				}
				if got := s.Get(locktest.Key); got != want {
					t.Errorf("the lock is held by %q when LockContext has returned, want %q", got, want)
				}
				if n := s.Do("ZCARD", locktest.Queue); n != int64(0) {
					t.Errorf("%v wait when LockContext has returned", n)
				}
				if held {
					locktest.Unlock(t, holder)
				}
				locktest.OnlyFence(t, s)
			})
		})
	}
}

// A limited acquisition whose first try is not answered goes on to the next try.
// The request of the first try is carried out when all is over. The lock must not
// stay with an ID that nobody has.
func TestLateRequestOfAnEarlierTry(t *testing.T) {
	const ttl = time.Second
	for name, free := range map[string]bool{"refused": false, "granted": true} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, client, late := locktest.NewMutex(s, locktest.Long), s.Client(), make(chan error, 1)
				if locktest.LockOnce(t, holder); !free { // the server knows the scripts
					locktest.Lock(t, holder)
				}
				var scripts atomic.Int64
				holdUp := func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
					if !redistest.IsScript(cmd) || scripts.Add(1) > 1 {
						return next(ctx, cmd)
					}
					time.Sleep(10 * ttl) // as a proxy may hold it up; all else is over
					late <- next(context.WithoutCancel(ctx), cmd)
					return cmd.Err()
				}
				client.AddHook(redistest.Hook{Process: holdUp})
				m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithRetry(2, time.Millisecond))
				switch err := m.LockContext(locktest.Within(t)); {
				case free && err == nil:
					locktest.Unlock(t, m)
				case free || !errors.Is(err, warlock.ErrNotAcquired):
					t.Fatalf("LockContext: %v", err)
				default:
					locktest.Unlock(t, holder)
				}
				if err := locktest.Wait(t, late, "the late request is answered"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(ttl / 2) // a lease of the request has as much left
				synctest.Wait()
				if id := s.Get(locktest.Key); id != "" {
					t.Errorf("the lock stays with %s", id)
				}
			})
		})
	}
}

// A limit that the docs name: a request to lock that was lost is carried out when
// the lock was granted, and released by its ID, and another has had it since. The
// lock is the first ID's again, and its holder learns of nothing. Its token is
// lower than the other's.
func TestALostRequestBringsALeaseBack(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		other := locktest.NewMutex(s, locktest.Long)
		locktest.LockOnce(t, other) // the server knows the scripts
		client, carryOut, late := s.Client(), make(chan struct{}), make(chan error, 1)
		var scripts atomic.Int64
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if !redistest.IsScript(cmd) || scripts.Add(1) > 1 {
					return next(ctx, cmd)
				}
				lost := cmd.Clone()
				go func() {
					<-carryOut
					late <- next(context.WithoutCancel(ctx), lost)
				}()
				return io.ErrUnexpectedEOF
			},
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.Long)
		locktest.Lock(t, m)
		id, token := m.Lease().ID(), m.Lease().Fence()
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, id); err != nil {
			t.Fatal(err)
		}
		locktest.Lock(t, other)
		if got := other.Lease().Fence(); got <= token {
			t.Errorf("the token %d of the later holder is not above %d", got, token)
		}
		locktest.Unlock(t, other)

		close(carryOut)
		if err := locktest.Wait(t, late, "the lost request is answered"); err != nil {
			t.Fatal(err)
		}
		if got := s.Get(locktest.Key); got != id {
			t.Fatalf("%q holds the lock, want %q: then the docs need not name this limit", got, id)
		}
		if err := m.Lease().Context().Err(); err != nil || m.Lease().Fence() != token {
			t.Errorf("the holder has learned of it: %v, token %d", err, m.Lease().Fence())
		}
		locktest.Unlock(t, m)
		locktest.OnlyFence(t, s)
	})
}
