package contract_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A waiter that receives no notification gets the lock by polling.
func TestPromiseNotificationsAreHints(t *testing.T) {
	const ttl = 3 * time.Second
	for name, c := range map[string]struct {
		subscribed       bool // start dropping messages only after subscribing
		earliest, latest time.Duration
	}{
		"no message ever arrives": {false, 0, backoff.Max},
		"the grant is lost":       {true, ttl / 3, ttl / 3},
	} {
		t.Run(name, func(t *testing.T) {
			eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
				link, holder := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
				f := newLocker(link.Client(s), ttl)
				locktest.Lock(t, holder)
				link.DropMessages(!c.subscribed)
				waiter := locktest.Begin(t, f.LockContext)
				link.DropMessages(true)
				time.Sleep(ttl / 3)
				s.WaitIdle()
				locktest.Unlock(t, holder)
				waiter.SucceedsAfter(c.earliest, c.latest)
				locktest.MustUnlock(t, f)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// Readers that miss the notification about a waiting writer learn of it from
// their next renewal, and then admit no more readers.
func TestPromiseNotificationsAreHintsForReaders(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 3 * time.Second
		link, writer := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
		client := link.Client(s)
		keepSubscribed(t, s, client)
		rw := warlock.NewRWMutex(client, locktest.Key, ttl)
		rw.RLock()
		link.DropMessages(true)
		writing := locktest.Begin(t, writer.LockContext)
		time.Sleep(ttl/3 - time.Nanosecond)
		wantTry(t, locktest.ReadLocker(rw), true)
		time.Sleep(time.Nanosecond)
		s.WaitIdle()
		wantTry(t, locktest.ReadLocker(rw), false)
		rw.RUnlock()
		writing.Succeeds()
		writer.Unlock()
	})
}

// A waiter whose subscriber disconnects resubscribes within 4 ms and retries.
func TestSubscriptionIsKilled(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, m := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		for range 3 {
			locktest.Lock(t, holder)
			waiter := locktest.Begin(t, m.LockContext)
			s.BreakSubscriptions()
			s.WaitIdle()
			locktest.Unlock(t, holder)
			waiter.SucceedsAfter(0, 4*time.Millisecond)
			locktest.Unlock(t, m)
			time.Sleep(4 * time.Millisecond)
			s.WaitIdle()
		}
	})
}

// If the user may not use pub/sub, waiters poll, and the client logs one warning.
func TestPubSubDenied(t *testing.T) {
	for name, rules := range map[string][]any{
		"channels":  {"resetchannels"},
		"SUBSCRIBE": {"allchannels", "-subscribe"},
		"PUBLISH":   {"allchannels", "-publish"},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				s.Do(append([]any{"ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all"}, rules...)...)
				login := func(o *redis.Options) { o.Username, o.Password = "app", "secret" }
				log := new(redistest.Log)
				holder := warlock.NewMutex(s.Client(login), locktest.Key, locktest.LongTTL)
				m := warlock.NewMutex(s.Client(login), locktest.Key, locktest.LongTTL,
					warlock.WithLogger(log.Logger()))
				for range 3 {
					locktest.Lock(t, holder)
					waiter := locktest.Begin(t, m.LockContext)
					time.Sleep(time.Second)
					locktest.Unlock(t, holder)
					waiter.SucceedsAfter(0, backoff.Max)
					locktest.Unlock(t, m)
				}
				if n := log.Count("level="); n != 1 {
					t.Errorf("logged %d lines, want one:\n%s", n, log)
				}
				locktest.Contains(t, log.String(), "WARN", "waiters are polling", locktest.Key)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// Other programs send no notification when they release, so the first waiter
// polls frequently. The second starts to do so only when the first gives up.
func TestWaitersPollBehindAnotherProgram(t *testing.T) {
	for _, givesUp := range []bool{false, true} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Do("SET", locktest.Key, "plain", "PX", time.Hour.Milliseconds())
			next := locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext)
			second := locktest.Begin(t, locktest.NewMutex(s, locktest.LongTTL).LockContext)
			time.Sleep(time.Second)
			if givesUp {
				next.Cancel()
				next = second
			}
			s.Do("DEL", locktest.Key)
			next.SucceedsAfter(0, backoff.Max)
		})
	}
}

// Waiters poll if the holder, or the waiter ahead of them, is not allowed to publish.
func TestWaitersPollIfOthersCannotPublish(t *testing.T) {
	for name, rules := range map[string][]any{
		"no command": {"&*", "-publish"}, "no channel": {"resetchannels"},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				s.Do(append([]any{"ACL", "SETUSER", "nopublish", "on", ">secret", "~*", "+@all"}, rules...)...)
				noPub := func(o *redis.Options) { o.Username, o.Password = "nopublish", "secret" }
				log := new(redistest.Log)
				var all []*warlock.RWMutex
				for _, c := range []*redis.Client{s.Client(noPub), s.Client(), s.Client(noPub), s.Client()} {
					all = append(all,
						warlock.NewRWMutex(c, locktest.Key, locktest.LongTTL, warlock.WithLogger(log.Logger())))
				}
				assertPollingHandOffs(t, s, locktest.WriteLocker(all[0]), all[1:])
				assertPollingHandOffs(t, s, locktest.ReadLocker(all[0]), all[1:])
				if n := log.Count("waiters are polling"); n != 2 {
					t.Errorf("%d warnings, want one for each client that cannot publish:\n%s", n, log)
				}
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// assertPollingHandOffs queues waiters behind holder. Each must acquire the
// lock within one poll interval of the previous release.
func assertPollingHandOffs(
	t *testing.T, s *redistest.Server, holder locktest.Locker, waiters []*warlock.RWMutex,
) {
	const pollLimit = 128 * time.Millisecond
	locktest.MustLock(t, holder)
	var done []<-chan error
	for _, m := range waiters {
		done = append(done, locktest.Go(func() error { return m.LockContext(t.Context()) }))
		time.Sleep(pollLimit)
		locktest.WaitQueued(t, s, len(done))
	}
	locktest.MustUnlock(t, holder)
	for i, m := range waiters {
		if err := locktest.WaitWithin(t, pollLimit, done[i], "the next waiter locks"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(pollLimit)
		m.Unlock()
	}
}

// replacingPubSub is prepended to a script. It answers PUBLISH and PUBSUB with a
// fixed reply and publishes nothing.
const replacingPubSub = `
local function replacing(call, raises)
  return function(command, ...)
    if command ~= 'PUBLISH' and command ~= 'PUBSUB' then
      return call(command, ...)
    end
    local reply = %s
    if raises and type(reply) == 'table' and reply.err then
      error(reply.err)
    end
    return reply
  end
end
local redis = {call = replacing(redis.call, true), pcall = replacing(redis.pcall, false)}
`

// With sharded PUBLISH, a waiter's channel is in a different slot from the lock.
// Whether the server rejects or drops the message, waiters poll and stay FIFO.
func TestShardedPublish(t *testing.T) {
	t.Parallel()
	const ttl = time.Minute
	replies := map[string]string{
		"refused": `{err = 'ERR Script attempted to access keys that do not hash to the same slot'}`,
		"dropped": `command == 'PUBLISH' and 0 or {'channel', 0}`,
	}
	for name, reply := range redistest.Sample(replies, "dropped") {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				prelude, log := fmt.Sprintf(replacingPubSub, reply), new(redistest.Log)
				locks := make([]*warlock.Mutex, 3)
				calls := make([]*locktest.Pending, len(locks))
				for i := range locks {
					client := s.Client()
					redistest.ChangeScripts(client, func(s string) string { return prelude + s })
					locks[i] = warlock.NewMutex(client, locktest.Key, ttl, warlock.WithLogger(log.Logger()))
					calls[i] = locktest.Begin(t, locks[i].LockContext)
				}
				for i, mu := range locks {
					calls[i].SucceedsAfter(0, backoff.Max)
					time.Sleep(ttl / 2)
					for _, later := range calls[i+1:] {
						later.Blocked()
					}
					locktest.Unlock(t, mu)
				}
				locktest.Contains(t, log.String(), "waiters are polling")
			})
		})
	}
}

// While one cluster master is frozen, a waiter on another stays notifiable and rarely polls.
func TestFrozenMasterDoesNotForcePolling(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, requests := halfFrozen(t, s), new(atomic.Int64)
		client.AddHook(redistest.BeforeScript(func(script redis.Cmder) {
			if !redistest.IsProbe(script) && script.Args()[3] == "a" {
				requests.Add(1)
			}
		}))
		if !warlock.NewMutex(s.Client(), "a", time.Minute).TryLock() {
			t.Fatal("could not lock a")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var group sync.WaitGroup
		for _, key := range []string{"a", "{b}1", "{b}2", "{b}3", "{b}4", "{b}5"} {
			group.Go(func() {
				if warlock.NewMutex(client, key, time.Minute).LockContext(ctx) == nil {
					t.Errorf("%s was locked", key)
				}
			})
		}
		group.Wait()
		if n := requests.Load(); n > 60 {
			t.Errorf("the waiter sent %d requests in a minute", n)
		}
	})
}

// A release between the first attempt and the subscription is not missed.
func TestReleaseBeforeTheSubscription(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		locktest.Lock(t, holder)
		subscribes, released := make(chan struct{}), make(chan struct{})
		pause := sync.OnceFunc(func() {
			close(subscribes)
			<-released
		})
		client := redistest.Subscribing(s.Client(), func(channels []string) []string {
			pause()
			return channels
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		waiter := locktest.Begin(t, m.LockContext)
		locktest.Wait(t, subscribes, "the waiter is about to subscribe")
		locktest.WaitQueued(t, s, 1)
		locktest.Unlock(t, holder)
		close(released)
		waiter.Succeeds()
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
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

// A refusal reports that the client is not subscribed, but arrives after it has
// resubscribed. However often that happens, the client must not conclude that
// it subscribed on the wrong server.
func TestStaleRefusalsDoNotResubscribe(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const waiters, breaks, ttl = 5, 10, 200 * time.Millisecond
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		var armed atomic.Bool
		var subscriptions atomic.Int64
		client := redistest.Subscribing(s.Client(), func(channels []string) []string {
			subscriptions.Add(1)
			return channels
		})
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if redistest.IsScript(cmd) && !redistest.IsProbe(cmd) && armed.Swap(false) {
					s.Link.BreakSubscriptions()
					time.Sleep(time.Microsecond) // the server notices
					defer time.Sleep(2 * minPoll)
				}
				return next(ctx, cmd)
			},
		})
		for range waiters {
			goCall(t.Context(), warlock.NewMutex(client, locktest.Key, ttl).LockContext)
		}
		waitSubscribed(t, s, waiters)
		for range breaks {
			armed.Store(true)
			time.Sleep(ttl/3 + 3*minPoll) // until the next request gets its reply
			waitSubscribed(t, s, waiters)
		}
		if n := subscriptions.Load(); n != 1+breaks {
			t.Errorf("%d subscriptions, want %d", n, 1+breaks)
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
