package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// keepSubscribed keeps client subscribed until the test ends, by waiting for another lock.
func keepSubscribed(t *testing.T, s *redistest.Server, client *redis.Client) {
	t.Helper()
	const key = "invoice:7"
	holder := warlock.NewMutex(s.Client(), key, locktest.LongTTL)
	locktest.Lock(t, holder)
	ctx, cancel := context.WithCancel(t.Context())
	done := locktest.Go(func() error {
		return warlock.NewMutex(client, key, locktest.LongTTL).LockContext(ctx)
	})
	t.Cleanup(func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		holder.Unlock()
	})
	s.WaitIdle()
}

// A scriptPause delays one of a client's scripts on locktest.Key, or its reply.
type scriptPause struct {
	armed           atomic.Bool   // delay the next script
	before          atomic.Bool   // delay the request, as a proxy might, not the reply
	reached, resume chan struct{} // closed by the hook on arrival, and by the test to resume
}

func newScriptPause(client *redis.Client) *scriptPause {
	c := &scriptPause{reached: make(chan struct{}), resume: make(chan struct{})}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			ours := redistest.LockArgs(cmd) != nil && cmd.Args()[3] == locktest.Key
			if !ours || !c.armed.CompareAndSwap(true, false) {
				return next(ctx, cmd)
			}
			halt := func() { close(c.reached); <-c.resume }
			if c.before.Load() {
				halt()
				return next(context.WithoutCancel(ctx), cmd)
			}
			defer halt()
			return next(ctx, cmd)
		},
	})
	return c
}

// succeedsAtOnce fails the test unless done yields nil without virtual time passing.
func succeedsAtOnce(t *testing.T, s *redistest.Server, done <-chan error, what string) {
	t.Helper()
	s.WaitIdle()
	select {
	case err := <-done:
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
	default:
		t.Errorf("did not happen at once: %s", what)
		_ = locktest.Wait(t, done, what)
	}
}

// A waiter got the lock by polling, and the grant notification arrives late: while
// it holds the lock, during its unlock, or afterwards. It must release nothing.
func TestLateGrantNotification(t *testing.T) {
	for name, newLocker := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const hold = 20 * time.Second
				client := s.Client()
				keepSubscribed(t, s, client)
				stop := newScriptPause(client)
				f := newLocker(client, locktest.LongTTL, warlock.WithMinHold(hold))
				stop.before.Store(true)
				id := lockByPolling(t, s, f)
				publishGrant(s, id, 1, 12345)
				s.WaitIdle()
				if !holds(s, f) {
					t.Error("the holder has lost the lock")
				}
				if err := f.Lease().Extend(t.Context(), locktest.LongTTL); err != nil {
					t.Errorf("the holder extends its lease: %v", err)
				}
				stop.armed.Store(true)
				unlocked := locktest.Go(func() error { return f.UnlockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the unlock is in flight")
				publishGrant(s, id, 1, 12345)
				s.WaitIdle()
				close(stop.resume)
				succeedsAtOnce(t, s, unlocked, "the unlock returns")
				publishGrant(s, id, 1, 12345)
				s.WaitIdle()
				if left := s.TTL(locktest.Key); left != hold {
					t.Errorf("the key expires in %v, want the minimum hold of %v", left, hold)
				}
			})
		})
	}
}

// lockByPolling locks f behind a plain SET lock, which sends no notification.
func lockByPolling(t *testing.T, s *redistest.Server, f locktest.Locker) (id string) {
	t.Helper()
	s.Do("SET", locktest.Key, "other", "PX", 1)
	done := locktest.Go(func() error { return f.LockContext(t.Context()) })
	if err := locktest.WaitExactly(t, 2*time.Millisecond, done, "it has the lock"); err != nil {
		t.Fatal(err)
	}
	return f.Lease().ID()
}

// endings lists the ways in which an acquisition can end. Each leaves the lock free.
var endings = map[string]func(t *testing.T, s *redistest.Server, client *redis.Client){
	"unlocked": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
	},
	"canceled": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		s.Do("SET", locktest.Key, "other", "PX", locktest.LongTTL.Milliseconds())
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Go(func() error {
			return warlock.NewMutex(client, locktest.Key, locktest.LongTTL).LockContext(ctx)
		})
		s.WaitIdle()
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		s.Do("DEL", locktest.Key)
	},
	"lost": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		l := locktest.Lock(t, m)
		s.Do("DEL", locktest.Key)
		if err := l.Extend(t.Context(), locktest.LongTTL); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("Extend: %v", err)
		}
		if err := m.UnlockContext(t.Context()); !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("UnlockContext: %v", err)
		}
	},
	"too few replicas": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithReplicas(1))
		if err := m.LockContext(t.Context()); !errors.Is(err, warlock.ErrNotDurable) {
			t.Errorf("LockContext: %v", err)
		}
	},
	"wrong key type": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		s.Do("HSET", locktest.Queue, "a", "b")
		if err := warlock.NewMutex(client, locktest.Key,
			locktest.LongTTL).LockContext(t.Context()); err == nil {
			t.Error("LockContext succeeded")
		}
		s.Do("DEL", locktest.Queue)
	},
	"retained and yielded": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		for range 3 {
			locktest.LockOnce(t, m)
		}
		if err := m.Yield(t.Context()); err != nil {
			t.Error(err)
		}
	},
}

// A process forgets an ID once its acquisition has ended, so it releases any
// lock that a late request acquires for that ID.
func TestFinishedIDsAreForgotten(t *testing.T) {
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				keepSubscribed(t, s, client)
				ids := make(map[string]bool)
				record := func(cmd redis.Cmder) {
					if args := redistest.LockArgs(cmd); args != nil && cmd.Args()[3] == locktest.Key {
						ids[fmt.Sprint(args[0])] = true
					}
				}
				client.AddHook(redistest.Hook{
					Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
						record(cmd)
						return next(ctx, cmd)
					},
					Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
						for _, cmd := range cmds {
							record(cmd)
						}
						return next(ctx, cmds)
					},
				})
				end(t, s, client)
				time.Sleep(2 * time.Second) // releases with an unknown outcome have been repeated
				if id := s.Get(locktest.Key); id != "" || len(ids) == 0 {
					t.Fatalf("%q has the lock, and the IDs were %v", id, ids)
				}
				for id := range ids {
					s.Do("SET", locktest.Key, id, "PX", locktest.LongTTL.Milliseconds())
					publishGrant(s, id, 1, 12345)
					s.WaitIdle()
					if s.Get(locktest.Key) != "" {
						t.Errorf("the process did not release the grant to %s", id)
					}
				}
			})
		})
	}
}

// Once the only waiter holds the lock, the client's subscriber stops.
func TestHolderUnsubscribes(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, m := locktest.NewMutex(s, locktest.LongTTL),
			locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		if n := locktest.Subscribers(t, s); n != 1 {
			t.Errorf("%d subscribers, want 1", n)
		}
		locktest.Unlock(t, holder)
		succeedsAtOnce(t, s, done, "the waiter has the lock")
		closed := func() bool { return locktest.Subscribers(t, s) == 0 }
		redistest.After(t, time.Second, closed, "the subscription ends")
		locktest.Unlock(t, m)
	})
}

// Another process queues before this one has the reply to its own request. This
// process must not retain the lock after its unlock.
func TestRecallBeforeGrantReply(t *testing.T) {
	for name, newLocker := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				f := newLocker(client, locktest.LongTTL, warlock.WithRetention(time.Hour))
				stop := newScriptPause(client)
				r := &locktest.Retainer{Locker: f, T: t, S: s, Scripts: redistest.CountScripts(client)}
				r.Retain()
				if err := f.Yield(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				stop.armed.Store(true)
				done := locktest.Go(func() error { return f.LockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the reply with the grant is delayed")
				other := locktest.NewMutex(s, locktest.LongTTL)
				waits := locktest.Go(func() error { return other.LockContext(t.Context()) })
				s.WaitIdle()
				close(stop.resume)
				succeedsAtOnce(t, s, done, "this process has the lock")
				locktest.MustUnlock(t, f)
				succeedsAtOnce(t, s, waits, "the other has the lock after the unlock")
				locktest.Unlock(t, other)
			})
		})
	}
}

// A writer in another process queues before a reader has the reply to its
// request. No later reader in the reader's process may overtake the writer.
func TestWriterQueuesBeforeReaderReply(t *testing.T) {
	for name, c := range map[string]struct{ lost, subscribed bool }{
		"the reply is late":                       {subscribed: true},
		"the reply is lost":                       {lost: true, subscribed: true},
		"the reply is lost, without a subscriber": {lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				link := new(redistest.Link)
				client := link.Client(s)
				if c.subscribed {
					keepSubscribed(t, s, client)
				}
				stop, rw, writer := newScriptPause(client),
					warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL),
					locktest.NewMutex(s, locktest.LongTTL)
				locktest.LockOnce(t, writer) // loads the scripts
				learnPrefix(t, client)
				if c.lost {
					link.FailNext(1, redistest.Disconnected)
				}
				stop.armed.Store(true)
				read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the reply to the reader is delayed")
				written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
				s.WaitIdle()
				close(stop.resume)
				const firstPoll = 4 * time.Millisecond
				if err := locktest.WaitWithin(t, firstPoll, read, "the reader has the lock"); err != nil {
					t.Fatal(err)
				}
				if rw.TryRLock() {
					t.Error("a later reader overtook the writer")
					rw.RUnlock()
				}
				locktest.RUnlock(t, rw)
				succeedsAtOnce(t, s, written, "the writer has the lock")
				locktest.Unlock(t, writer)
			})
		})
	}
}

// The only reader unlocks while a new reader's check for writers is in flight. The new
// reader still gets the lock, and nothing is left behind.
func TestReaderUnlocksDuringWriterCheck(t *testing.T) {
	for name, before := range map[string]bool{"before the request": true, "before the reply": false} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				stop, rw := newScriptPause(client), warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
				stop.before.Store(before)
				locktest.RLock(t, rw)
				time.Sleep(time.Second) // the last check for writers is now stale
				stop.armed.Store(true)
				read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the check for writers is sent")
				locktest.RUnlock(t, rw)
				s.WaitIdle()
				close(stop.resume)
				if err := locktest.Wait(t, read, "the new reader has the lock"); err != nil {
					t.Fatal(err)
				}
				if err := rw.RLease().Extend(t.Context(), locktest.LongTTL); err != nil ||
					locktest.ReaderCount(s) != 1 {
					t.Errorf("%d readers in Redis, want 1; Extend: %v", locktest.ReaderCount(s), err)
				}
				locktest.RUnlock(t, rw)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// If the check for waiting writers fails, no reader overtakes a waiting writer.
func TestFailedWriterCheckAdmitsNoReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link := new(redistest.Link)
		rw := warlock.NewRWMutex(link.Client(s, locktest.NoRetries), locktest.Key, locktest.LongTTL)
		locktest.RLock(t, rw)
		time.Sleep(time.Second) // the last check for writers is now stale
		writer := locktest.NewMutex(s, locktest.LongTTL)
		written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
		s.WaitIdle()
		link.FailNext(1, redistest.Disconnected)
		for n := range 3 {
			if rw.TryRLock() {
				t.Errorf("attempt %d overtook the writer", n)
				rw.RUnlock()
			}
		}
		locktest.RUnlock(t, rw)
		succeedsAtOnce(t, s, written, "the writer has the lock")
		locktest.Unlock(t, writer)
	})
}

// A wait is canceled while its request is delayed in transit. When the request
// runs much later, the lock that it acquires is released at once.
func TestLateRequestAfterCancel(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { // forces the request onto another goroutine
			o.OnConnect = func(context.Context, *redis.Conn) error { return nil }
		})
		stop, m := newScriptPause(client), warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		stop.before.Store(true)
		locktest.LockOnce(t, m)
		stop.armed.Store(true)
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Go(func() error { return m.LockContext(ctx) })
		locktest.Wait(t, stop.reached, "the request is in flight")
		cancel()
		const cleanup = 100 * time.Millisecond // how long a call waits to leave the queue
		err := locktest.WaitExactly(t, cleanup, done, "LockContext returns")
		if !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		time.Sleep(time.Minute)
		close(stop.resume)
		s.WaitIdle()
		if id := s.Get(locktest.Key); id != "" {
			t.Errorf("%s has the lock, for which nobody waits", id)
		}
	})
}

// The subscriber becomes active while a refusal is in flight. The waiter gets the
// lock as soon as it is free, even if the release came before the subscription.
func TestSubscribeWhileRefusalIsInFlight(t *testing.T) {
	for name, early := range map[string]bool{"released before": true, "released after": false} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, holder := s.Client(), locktest.NewMutex(s, locktest.LongTTL)
				stop, m := newScriptPause(client), warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
				locktest.Lock(t, holder)
				stop.armed.Store(true)
				done := locktest.Go(func() error { return m.LockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the waiter is refused")
				if early {
					locktest.Unlock(t, holder)
				}
				keepSubscribed(t, s, client)
				close(stop.resume)
				if !early {
					s.WaitIdle()
					locktest.Unlock(t, holder)
				}
				succeedsAtOnce(t, s, done, "the waiter has the lock")
				locktest.Unlock(t, m)
			})
		})
	}
}
