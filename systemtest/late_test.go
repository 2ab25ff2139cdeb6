package systemtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Whether a client may publish is found out by the first request that is
// answered, and not only by the first.
func TestMuteIsSeenToUntilItIsAnswered(t *testing.T) {
	for name, miss := range map[string]func(t *testing.T, client *redis.Client, line *redistest.Line){
		"the first is lost": func(t *testing.T, client *redis.Client, line *redistest.Line) {
			line.BreakFirst(1, redistest.Lost)
			if ok, err := warlock.NewMutex(client, "other", locktest.Long).TryLockContext(t.Context()); ok || err == nil {
				t.Fatalf("TryLockContext without an answer: %v, %v", ok, err)
			}
		},
		"the first is not sent": func(t *testing.T, client *redis.Client, _ *redistest.Line) {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			if err := warlock.NewMutex(client, "other", locktest.Long, warlock.WithRetry(1, 0)).LockContext(ctx); err == nil {
				t.Fatal("LockContext in a context that has ended")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := redistest.Start(t)
			s.Do("ACL", "SETUSER", "nochannel", "on", ">secret", "~*", "+@all", "resetchannels")
			line := new(redistest.Line)
			client := line.Client(s, locktest.NoRetries, func(o *redis.Options) {
				o.Username, o.Password, o.ReadTimeout = "nochannel", "secret", 100*time.Millisecond
			})
			miss(t, client, line)
			m, next := warlock.NewMutex(client, locktest.Key, locktest.Long), locktest.NewMutex(s, locktest.Long)
			if id := locktest.Lock(t, m).ID(); !strings.Contains(id, "m/") {
				t.Errorf("the ID of a client that may not publish is %s, want an m before the owner", id)
			}
			done := locktest.Result(func() error { return next.LockContext(locktest.Within(t)) })
			locktest.Queues(t, s, 1)
			locktest.Unlock(t, m)
			if err := locktest.Wait(t, done, "who waits behind it has the lock"); err != nil {
				t.Fatal(err)
			}
			locktest.Unlock(t, next)
		})
	}
}

// Subscriptions that break again and again, under waiters that ask all the
// time, are not taken for astray: in the end the server counts the waiters.
func TestWaitersAreCountedAfterManyBreaks(t *testing.T) {
	const n, breaks, ttl = 100, 20, locktest.Short
	s := redistest.Start(t)
	holder := locktest.NewMutex(s, locktest.Long)
	locktest.Lock(t, holder)
	client := s.Client(func(o *redis.Options) { o.PoolSize = n })
	ctx, cancel := context.WithCancel(t.Context())
	var done []<-chan error
	for range n {
		m := warlock.NewMutex(client, locktest.Key, ttl)
		done = append(done, locktest.Result(func() error { return m.LockContext(ctx) }))
	}
	redistest.Eventually(t, func() bool { return locktest.Asleep(s) == n }, "all are counted at first")
	for range breaks {
		s.Do("CLIENT", "KILL", "TYPE", "pubsub")
		redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "they listen again")
	}
	redistest.Eventually(t, func() bool { return locktest.Asleep(s) == n }, "all are counted after the breaks")
	cancel()
	for _, d := range done {
		locktest.Wait(t, d, "the wait ends")
	}
	locktest.Unlock(t, holder)
	locktest.OnlyFence(t, s)
}

// The server's clock leaps ahead by more than the ttl of the waiters, and less
// than two. They live: one has the lock soon after it is free.
func TestWaitersOutliveALeapOfTheClock(t *testing.T) {
	t.Parallel() // it mostly waits
	const waiterTTL, leap, enough = 40 * time.Second, time.Minute, 1500 * time.Millisecond
	s := redistest.StartWithClock(t)
	holder, other := locktest.NewMutex(s, locktest.Long), warlock.NewMutex(s.Client(), "other", locktest.Long)
	locktest.Lock(t, holder)
	locktest.Lock(t, other)
	const n = 3
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	got, done := make(chan *warlock.Mutex, n), make([]<-chan error, n)
	for i := range n {
		client := s.Client()
		// Its mailbox is open before it waits, so that it asks once, and
		// sleeps.
		first := warlock.NewMutex(client, "other", locktest.Long)
		done[i] = locktest.Result(func() error { return first.LockContext(ctx) })
		redistest.Eventually(t, func() bool {
			return strings.Count(fmt.Sprint(s.Do("HVALS", "warlock:{other}:waiters")), " 1 w") == i+1
		}, "its mailbox is open")
		m := warlock.NewMutex(client, locktest.Key, waiterTTL)
		go func() {
			if m.LockContext(locktest.Within(t)) != nil {
				m = nil
			}
			got <- m
		}()
	}
	redistest.Eventually(t, func() bool { return locktest.Asleep(s) == n }, "they sleep")
	s.SetClock(leap)
	took := locktest.Stopwatch(t)
	locktest.Unlock(t, holder)
	for i := range n {
		m := locktest.Wait(t, got, "a waiter has the lock")
		if m == nil {
			t.Fatal("a waiter has no lock")
		}
		if d := took(); i == 0 && d > enough {
			t.Errorf("the first has the lock %v after it is free", d)
		}
		locktest.Unlock(t, m)
	}
	cancel()
	for _, d := range done {
		locktest.Wait(t, d, "the wait for the other lock ends")
	}
	locktest.Unlock(t, other)
	locktest.OnlyFence(t, s)
}

// An unlock whose context has ended returns soon in real time, though its lock
// is on a clock that stands and Redis does not answer.
func TestUnlockOnAClockThatStands(t *testing.T) {
	t.Parallel() // it mostly waits
	const enough = 1500 * time.Millisecond
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			f := newFace(s.Client(), locktest.Long, warlock.WithClock(clockwork.NewFakeClock()))
			locktest.LockFace(t, f)
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			s.Pause()
			took := locktest.Stopwatch(t)
			err := locktest.Wait(t, locktest.Result(func() error { return f.UnlockContext(ended) }), "UnlockContext returns")
			if d := took(); !errors.Is(err, warlock.ErrUnavailable) || d > enough {
				t.Errorf("UnlockContext returned after %v: %v", d, err)
			}
			s.Resume()
			locktest.OnlyFence(t, s)
		})
	}
}
