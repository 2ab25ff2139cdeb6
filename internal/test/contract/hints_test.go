package contract_test

import (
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
