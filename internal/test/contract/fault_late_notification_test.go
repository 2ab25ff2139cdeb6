package contract_test

import (
	"context"
	"errors"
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

// A lease granted by notification counts from the waiter's last request.
func TestPromiseDeadlineCountsFromLastRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m, waiter, _ := waitBehindForeignHolder(t, s)
		want := time.Now().Add(locktest.LongTTL - lease.Margin(locktest.LongTTL))
		time.Sleep(3 * time.Second) // it would poll after 4 s
		if err := warlock.Release(t.Context(), s.Client(), locktest.Key, foreignID); err != nil {
			t.Fatal(err)
		}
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
		if !errors.Is(err, warlock.ErrNotHeld) {
			t.Errorf("Release: %v, want ErrNotHeld", err)
		}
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
