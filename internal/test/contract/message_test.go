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

// These tests are of messages that come early or late, and of answers that are held up.

// listens lets client hear messages until the test ends: it waits for another lock.
func listens(t *testing.T, s *redistest.Server, client *redis.Client) {
	t.Helper()
	const key = "invoice:7"
	holder := warlock.NewMutex(s.Client(), key, locktest.LongTTL)
	locktest.Lock(t, holder)
	ctx, cancel := context.WithCancel(t.Context())
	done := locktest.Go(func() error { return warlock.NewMutex(client, key, locktest.LongTTL).LockContext(ctx) })
	t.Cleanup(func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		holder.Unlock()
	})
	s.WaitIdle()
}

// A stop holds up one script of a client for the lock, or the answer to it.
type stop struct {
	armed         atomic.Bool   // the next script is the one
	before        atomic.Bool   // it stops on its way to the server, as at a proxy, and not on the way back
	reached, goOn chan struct{} // closed when it has stopped, and to let it go on
}

func newStop(client *redis.Client) *stop {
	c := &stop{reached: make(chan struct{}), goOn: make(chan struct{})}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			ours := redistest.IsScript(cmd) && !redistest.IsProbe(cmd) && cmd.Args()[3] == locktest.Key
			if !ours || !c.armed.CompareAndSwap(true, false) {
				return next(ctx, cmd)
			}
			halt := func() { close(c.reached); <-c.goOn }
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

// atOnce fails the test unless done yields nil although no time passes.
func atOnce(t *testing.T, s *redistest.Server, done <-chan error, what string) {
	t.Helper()
	s.WaitIdle()
	select {
	case err := <-done:
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
	default:
		t.Errorf("not at once: %s", what)
		_ = locktest.Wait(t, done, what)
	}
}

// A waiter has the lock because it asked again. The message of a grant comes late, to the
// holder, during its unlock, or after that. It frees nothing.
func TestLateMessageOfAGrant(t *testing.T) {
	for name, newFace := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const least = 20 * time.Second
				client := s.Client()
				listens(t, s, client)
				stop, f := newStop(client), newFace(client, locktest.LongTTL, warlock.WithMinHold(least))
				stop.before.Store(true)
				id := lockByPolling(t, s, f)
				tell(s, id, 1, 12345)
				s.WaitIdle()
				if !holds(s, f) {
					t.Error("the holder has lost the lock")
				}
				if err := f.Lease().Extend(t.Context(), locktest.LongTTL); err != nil {
					t.Errorf("the holder extends its lease: %v", err)
				}
				stop.armed.Store(true)
				unlocked := locktest.Go(func() error { return f.UnlockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the unlock is under way")
				tell(s, id, 1, 12345)
				s.WaitIdle()
				close(stop.goOn)
				atOnce(t, s, unlocked, "the unlock returns")
				tell(s, id, 1, 12345)
				s.WaitIdle()
				if left := s.TTL(locktest.Key); left != least {
					t.Errorf("the key expires in %v, want the minimum hold of %v", left, least)
				}
			})
		})
	}
}

// lockByPolling locks f behind a plain holder, which sends no message, and returns the ID.
func lockByPolling(t *testing.T, s *redistest.Server, f locktest.Locker) (id string) {
	t.Helper()
	s.Do("SET", locktest.Key, "other", "PX", 1)
	done := locktest.Go(func() error { return f.LockContext(t.Context()) })
	if err := locktest.WaitExactly(t, 2*time.Millisecond, done, "it has the lock"); err != nil {
		t.Fatal(err)
	}
	return f.Lease().ID()
}

// The ends that an acquisition can come to. Each leaves the lock free.
var ends = map[string]func(t *testing.T, s *redistest.Server, client *redis.Client){
	"unlocked": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
	},
	"given up": func(t *testing.T, s *redistest.Server, client *redis.Client) {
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
	"of another type": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		s.Do("HSET", locktest.Queue, "a", "b")
		if err := warlock.NewMutex(client, locktest.Key, locktest.LongTTL).LockContext(t.Context()); err == nil {
			t.Error("LockContext succeeded")
		}
		s.Do("DEL", locktest.Queue)
	},
	"retained and given back": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		for range 3 {
			locktest.LockOnce(t, m)
		}
		if err := m.Yield(t.Context()); err != nil {
			t.Error(err)
		}
	},
}

// Nothing is kept of an ID that has ended. So its process gives back what a late request
// takes for it.
func TestNothingIsKeptOfAnID(t *testing.T) {
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				listens(t, s, client)
				ids := make(map[string]bool)
				note := func(cmd redis.Cmder) {
					if args := cmd.Args(); redistest.IsScript(cmd) && args[3] == locktest.Key {
						ids[fmt.Sprint(args[9])] = true
					}
				}
				client.AddHook(redistest.Hook{
					Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
						note(cmd)
						return next(ctx, cmd)
					},
					Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
						for _, cmd := range cmds {
							note(cmd)
						}
						return next(ctx, cmds)
					},
				})
				end(t, s, client)
				time.Sleep(2 * time.Second) // what was in doubt has been released once more
				if id := s.Get(locktest.Key); id != "" || len(ids) == 0 {
					t.Fatalf("%q has the lock, and the IDs were %v", id, ids)
				}
				for id := range ids {
					s.Do("SET", locktest.Key, id, "PX", locktest.LongTTL.Milliseconds())
					tell(s, id, 1, 12345)
					s.WaitIdle()
					if s.Get(locktest.Key) != "" {
						t.Errorf("the process still stands for %s", id)
					}
				}
			})
		})
	}
}

// A waiter that has become the holder hears no messages, so the connection for them closes.
func TestHolderDoesNotListen(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, m := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		if n := locktest.Subscribers(t, s); n != 1 {
			t.Errorf("%d clients listen while one waits", n)
		}
		locktest.Unlock(t, holder)
		atOnce(t, s, done, "the waiter has the lock")
		closed := func() bool { return locktest.Subscribers(t, s) == 0 }
		redistest.After(t, time.Second, closed, "the subscription ends")
		locktest.Unlock(t, m)
	})
}

// Another process asks for the lock before this one has the answer to its own request. This
// one does not go on with the lock after its unlock.
func TestOthersAskBeforeTheAnswer(t *testing.T) {
	for name, newFace := range locktest.Lockers {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				f := newFace(client, locktest.LongTTL, warlock.WithRetention(time.Hour))
				stop := newStop(client)
				r := &locktest.Retainer{Locker: f, T: t, S: s, Scripts: redistest.CountScripts(client)}
				r.Retain()
				if err := f.Yield(t.Context()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				stop.armed.Store(true)
				done := locktest.Go(func() error { return f.LockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the lock is granted, and this process does not know")
				other := locktest.NewMutex(s, locktest.LongTTL)
				waits := locktest.Go(func() error { return other.LockContext(t.Context()) })
				s.WaitIdle()
				close(stop.goOn)
				atOnce(t, s, done, "this process has the lock")
				locktest.MustUnlock(t, f)
				atOnce(t, s, waits, "the other has the lock after the unlock")
				locktest.Unlock(t, other)
			})
		})
	}
}

// A writer of another process queues before a reader has the answer to its request. No later
// reader of the process gets in ahead of the writer.
func TestAWriterQueuesBeforeTheAnswerToAReader(t *testing.T) {
	for name, c := range map[string]struct{ lost, hears bool }{
		"the answer is late":                     {hears: true},
		"the answer is lost":                     {lost: true, hears: true},
		"the answer is lost, and nobody listens": {lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				line := new(redistest.Link)
				client := line.Client(s)
				if c.hears {
					listens(t, s, client)
				}
				stop, rw, writer := newStop(client), warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
				locktest.LockOnce(t, writer) // the server knows the scripts
				if c.lost {
					line.BreakFirst(1, redistest.Disconnected)
				}
				stop.armed.Store(true)
				read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the reader has the lock, and does not know")
				written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
				s.WaitIdle()
				close(stop.goOn)
				const firstPoll = 4 * time.Millisecond
				if err := locktest.WaitBy(t, firstPoll, read, "the reader has the lock"); err != nil {
					t.Fatal(err)
				}
				if rw.TryRLock() {
					t.Error("a later reader got in ahead of the writer")
					rw.RUnlock()
				}
				locktest.RUnlock(t, rw)
				atOnce(t, s, written, "the writer has the lock")
				locktest.Unlock(t, writer)
			})
		})
	}
}

// Readers come while others of their process read, so Redis is asked whether a writer waits.
// The others unlock before the answer. The new readers have the lock nevertheless, and
// nothing is left.
func TestReadersUnlockWhileRedisIsAskedForMore(t *testing.T) {
	for name, before := range map[string]bool{"before the request": true, "before the answer": false} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				stop, rw := newStop(client), warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
				stop.before.Store(before)
				locktest.RLock(t, rw)
				time.Sleep(time.Second) // what Redis said of writers is not good any more
				stop.armed.Store(true)
				read := locktest.Go(func() error { return rw.RLockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "Redis is asked")
				locktest.RUnlock(t, rw)
				s.WaitIdle()
				close(stop.goOn)
				if err := locktest.Wait(t, read, "the new reader has the lock"); err != nil {
					t.Fatal(err)
				}
				if err := rw.RLease().Extend(t.Context(), locktest.LongTTL); err != nil || locktest.ReaderCount(s) != 1 {
					t.Errorf("%d leases read in Redis, and that of the new reader: %v", locktest.ReaderCount(s), err)
				}
				locktest.RUnlock(t, rw)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// Redis does not answer whether a writer waits. One does. No reader gets in ahead of it.
func TestReadersWithoutAnAnswerLetAWriterIn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		line := new(redistest.Link)
		rw := warlock.NewRWMutex(line.Client(s, locktest.NoRetries), locktest.Key, locktest.LongTTL)
		locktest.RLock(t, rw)
		time.Sleep(time.Second) // what Redis said of writers is not good any more
		writer := locktest.NewMutex(s, locktest.LongTTL)
		written := locktest.Go(func() error { return writer.LockContext(t.Context()) })
		s.WaitIdle()
		line.BreakFirst(1, redistest.Disconnected)
		for n := range 3 {
			if rw.TryRLock() {
				t.Errorf("try %d got in ahead of the writer", n)
				rw.RUnlock()
			}
		}
		locktest.RUnlock(t, rw)
		atOnce(t, s, written, "the writer has the lock")
		locktest.Unlock(t, writer)
	})
}

// A wait is given up while its request is held up on the way. The request is carried out much
// later, and the lock is free at once.
func TestLateRequestOfAWaitThatWasGivenUp(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) { // so that LockContext waits beside the request
			o.OnConnect = func(context.Context, *redis.Conn) error { return nil }
		})
		stop, m := newStop(client), warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		stop.before.Store(true)
		locktest.LockOnce(t, m)
		stop.armed.Store(true)
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Go(func() error { return m.LockContext(ctx) })
		locktest.Wait(t, stop.reached, "the request is on its way")
		cancel()
		const cleanup = 100 * time.Millisecond // how long a call waits to leave the queue
		err := locktest.WaitExactly(t, cleanup, done, "LockContext returns")
		if !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		time.Sleep(time.Minute)
		close(stop.goOn)
		s.WaitIdle()
		if id := s.Get(locktest.Key); id != "" {
			t.Errorf("%s has the lock, for which nobody waits", id)
		}
	})
}

// A client begins to listen when a request has been refused, and the waiter does not know yet.
// The waiter has the lock as soon as it is free, also if the message of that came too early.
func TestClientListensBeforeARefusalIsKnown(t *testing.T) {
	for name, early := range map[string]bool{"freed before that": true, "freed after that": false} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, holder := s.Client(), locktest.NewMutex(s, locktest.LongTTL)
				stop, m := newStop(client), warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
				locktest.Lock(t, holder)
				stop.armed.Store(true)
				done := locktest.Go(func() error { return m.LockContext(t.Context()) })
				locktest.Wait(t, stop.reached, "the waiter is refused")
				if early {
					locktest.Unlock(t, holder)
				}
				listens(t, s, client)
				close(stop.goOn)
				if !early {
					s.WaitIdle()
					locktest.Unlock(t, holder)
				}
				atOnce(t, s, done, "the waiter has the lock")
				locktest.Unlock(t, m)
			})
		})
	}
}
