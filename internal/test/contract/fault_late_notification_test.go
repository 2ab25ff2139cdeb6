package contract_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A waiter got the lock by polling, and the grant notification arrives late: while
// it holds the lock, during its unlock, or afterwards. It must release nothing.
func TestLateGrantNotification(t *testing.T) {
	const hold = 20 * time.Second
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		keepSubscribed(t, s, client)
		stop := newScriptPause(client)
		stop.before.Store(true)
		f := newLocker(client, locktest.LongTTL, warlock.WithMinHold(hold))
		s.Do("SET", locktest.Key, "other", "PX", 1) // its expiry sends no notification
		succeedsBy(t, 2*time.Millisecond, goCall(t.Context(), f.LockContext))
		id := f.Lease().ID()
		notify := func() {
			publishGrant(s, id, 1, 12345)
			s.WaitIdle()
		}
		notify()
		if !holds(s, f) {
			t.Error("the holder has lost the lock")
		}
		mustMatch(t, f.Lease().Extend(t.Context(), locktest.LongTTL), nil)
		stop.armed.Store(true)
		unlock := locktest.Begin(t, f.UnlockContext)
		locktest.Wait(t, stop.reached, "the unlock is in flight")
		notify()
		close(stop.resume)
		unlock.Succeeds()
		notify()
		if left := s.TTL(locktest.Key); left != hold {
			t.Errorf("the key expires in %v, want the minimum hold of %v", left, hold)
		}
	})
}

// A lease granted by notification counts from the waiter's last request.
func TestPromiseDeadlineCountsFromLastRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, waiter, _ := waitBehindForeignHolder(t, s)
		want := time.Now().Add(locktest.LongTTL - lease.Margin(locktest.LongTTL))
		time.Sleep(3 * time.Second) // it would poll after 4 s
		mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, foreignID), nil)
		waiter.Succeeds()
		if got := m.Lease().Deadline(); !got.Equal(want) {
			t.Errorf("the deadline is %v, want %v", got, want)
		}
		locktest.Unlock(t, m)
	})
}

// A grant notification for any request but the latest only makes the waiter retry.
func TestStaleNotificationGrantsNothing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, waiter, scripts := waitBehindForeignHolder(t, s)
		id := s.Do("ZRANGE", locktest.Queue, 0, -1).([]any)[0]
		for _, round := range []int{1, 99} {
			s.Do("PUBLISH", locktest.Channels(t, s)[0], fmt.Sprint(id, " ", round, " 12345 ", locktest.Key))
			waiter.Blocked()
			if n := scripts.Swap(0); n != 1 {
				t.Errorf("a grant for request %d caused %d scripts, want 1", round, n)
			}
		}
		s.Do("DEL", locktest.Key)
		err := warlock.Release(t.Context(), s.Client(), locktest.Key, "unknown")
		mustMatch(t, err, warlock.ErrNotHeld)
		waiter.Succeeds() // even a failed release hands off a free lock
		locktest.Unlock(t, m)
	})
}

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
	keepSubscribed(t, s, client)
	first := locktest.NewMutex(s, locktest.LongTTL)
	first.Lock()
	copies := make(chan *redis.Message, 1)
	time.AfterFunc(time.Millisecond, func() { copies <- notificationOf(t, worker, first.Unlock) })
	id, unlock := lock(client)
	mustMatch(t, warlock.Extend(t.Context(), worker, locktest.Key, id, time.Hour), nil)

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
