package contract_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A holder passes its ID to another process, which extends the lease. The notification of the
// grant arrives only after the lease has expired for the first process.
func TestPromiseALateNotificationReleasesNoLock(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		testLateNotification(t, s, func(c *redis.Client) (string, contextCall) {
			l := mustAcquire(t, c, append(mode, warlock.WithoutRenewal())...)
			return l.ID(), l.Release
		})
	})
	t.Run("Mutex", func(t *testing.T) {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			testLateNotification(t, s, func(c *redis.Client) (string, contextCall) {
				m := warlock.NewMutex(c, locktest.Key, acquireTTL, warlock.WithoutRenewal())
				return locktest.Lock(t, m).ID(), m.UnlockContext
			})
		})
	})
}

func testLateNotification(
	t *testing.T, s *redistest.Server, lock func(*redis.Client) (id string, unlock contextCall),
) {
	client, worker := s.Client(), s.Client()
	s.Do("SET", "another", "holder")
	subscribed := locktest.Begin(t, warlock.NewMutex(client, "another", time.Minute).LockContext)
	defer subscribed.Cancel()
	first := locktest.NewMutex(s, locktest.LongTTL)
	first.Lock()
	copies := make(chan *redis.Message, 1)
	time.AfterFunc(time.Millisecond, func() { copies <- notificationOf(t, worker, first.Unlock) })
	id, unlock := lock(client)
	if err := warlock.Extend(t.Context(), worker, locktest.Key, id, time.Hour); err != nil {
		t.Fatal(err)
	}

	time.Sleep(3 * acquireTTL)
	grant := <-copies
	locktest.Contains(t, grant.Payload, id)
	s.Do("PUBLISH", grant.Channel, grant.Payload)
	synctest.Wait()
	if first.TryLock() {
		t.Fatal("the lock has a second holder")
	}

	mustMatch(t, unlock(t.Context()), warlock.ErrLeaseLost)
	synctest.Wait()
	if !first.TryLock() {
		t.Error("the lock is still held after the unlock")
	}
}

// notificationOf returns the first notification that f causes.
func notificationOf(t *testing.T, client *redis.Client, f func()) *redis.Message {
	ctx := context.Background()
	sub := client.PSubscribe(ctx, "warlock:mailbox:*")
	defer sub.Close()
	if _, err := sub.Receive(ctx); err != nil {
		t.Error(err)
	}
	f()
	message, err := sub.ReceiveMessage(ctx)
	if err != nil {
		t.Error(err)
	}
	return message
}
