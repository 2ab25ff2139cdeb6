package contract_test

import (
	"fmt"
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
			writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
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

// A waiter whose subscriber disconnects resubscribes and retries, long before its next poll.
func TestSubscriptionIsKilled(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, m := locktest.NewMutex(s, locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		for range 3 {
			locktest.Lock(t, holder)
			waiter := locktest.Begin(t, m.LockContext)
			s.BreakSubscriptions()
			s.WaitIdle()
			locktest.Unlock(t, holder)
			waiter.SucceedsAfter(0, backoff.Max)
			locktest.Unlock(t, m)
			time.Sleep(backoff.Max)
			s.WaitIdle()
		}
	})
}

// While the user may not use pub/sub, waiters poll, and the client logs one warning.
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
				handOff := func(limit time.Duration) {
					locktest.Lock(t, holder)
					waiter := locktest.Begin(t, m.LockContext)
					time.Sleep(time.Second)
					locktest.Unlock(t, holder)
					waiter.SucceedsAfter(0, limit)
					locktest.Unlock(t, m)
				}
				for range 3 {
					handOff(backoff.Max)
				}
				if n := log.Count("level="); n != 1 {
					t.Errorf("logged %d lines, want one:\n%s", n, log)
				}
				locktest.Contains(t, log.String(), "WARN", "waiters are polling", locktest.Key)
				locktest.AssertOnlyFences(t, s)

				s.Do("ACL", "SETUSER", "app", "allchannels", "+@all")
				for _, limit := range []time.Duration{backoff.Max, 0} { // the first wait finds out
					time.Sleep(10 * time.Minute)
					handOff(limit)
				}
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
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		s.Do("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "resetchannels")
		login := func(o *redis.Options) { o.Username, o.Password = "app", "secret" }
		reader := warlock.NewRWMutex(s.Client(login), locktest.Key, locktest.LongTTL)
		reader.RLock()
		unlocks := []func(){reader.RUnlock}
		var waiters []*locktest.Pending
		for _, client := range []*redis.Client{s.Client(), s.Client(login), s.Client()} {
			m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
			waiters = append(waiters, locktest.Begin(t, m.LockContext))
			unlocks = append(unlocks, m.Unlock)
			time.Sleep(backoff.Max)
		}
		for i, waiter := range waiters {
			unlocks[i]()
			waiter.SucceedsAfter(0, backoff.Max)
			time.Sleep(backoff.Max)
		}
	})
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
	const ttl = 15 * time.Second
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
					time.Sleep(ttl / 3)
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
				waiter := locktest.Begin(t, m.LockContext)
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
				waiter.Succeeds()
				locktest.Unlock(t, m)
			})
		})
	}
}
