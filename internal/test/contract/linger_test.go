package contract

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A lock stays taken for a while after its unlock, which its waiters are told. Then the first
// one leaves, or dies. The next has the lock when it is free, and not when it asks by itself.
func TestNextWaiterLearnsWhenALockIsFree(t *testing.T) {
	for end, leave := range map[string]func(client *redis.Client, cancel func()){
		"leaves": func(_ *redis.Client, cancel func()) { cancel() },
		"dies":   func(client *redis.Client, _ func()) { _ = client.Close() }, // its place stays
	} {
		for name, newFace := range locktest.Faces {
			t.Run("the first "+end+", "+name, func(t *testing.T) {
				t.Parallel() // it mostly waits
				redistest.Each(t, func(t *testing.T, s *redistest.Server) {
					nextBehindOneThatEnds(t, s, newFace, leave)
				})
			})
		}
	}
}

func nextBehindOneThatEnds(
	t *testing.T, s *redistest.Server, newFace locktest.NewFace, leave func(*redis.Client, func()),
) {
	const (
		ttl   = time.Minute
		least = 2 * time.Second
		pause = 500 * time.Millisecond
	)
	f := newFace(s.Client(), ttl, warlock.WithMinHold(least))
	asked := time.Now()
	locktest.LockFace(t, f)
	acquired := locktest.Stopwatch(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	client := s.Client()
	first := locktest.Result(func() error {
		return warlock.NewMutex(client, locktest.Key, ttl).LockContext(ctx)
	})
	locktest.Queues(t, s, 1)
	next := warlock.NewMutex(s.Client(), locktest.Key, ttl)
	second := locktest.Result(func() error { return next.LockContext(t.Context()) })
	locktest.Queues(t, s, 2)
	<-time.After(pause) // both sleep, and believe that the lease lasts
	locktest.UnlockFace(t, f)
	<-time.After(pause)
	leave(client, cancel)
	if err := locktest.Wait(t, first, "the wait of the first ends"); err == nil {
		t.Fatal("the first has the lock")
	}
	if err := locktest.Wait(t, second, "the next has the lock"); err != nil {
		t.Fatal(err)
	}
	if d := time.Since(asked); d < least || acquired() > least+least/4 {
		t.Errorf("the next waiter has the lock after %v, want %v", d, least)
	}
	locktest.Unlock(t, next)
}
