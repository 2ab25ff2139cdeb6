package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The holder is another program, which tells nobody that the lock is free. So the first waiter
// asks often, and the second relies on the first. If the first gives up, the second asks often.
func TestSecondWaiterBehindAnotherProgramTakesOver(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", locktest.Key, "another program's", "PX", time.Hour.Milliseconds())
		ctx, giveUp := context.WithCancel(t.Context())
		first := locktest.Result(func() error { return locktest.NewMutex(s, time.Minute).LockContext(ctx) })
		locktest.Queues(t, s, 1)
		m := locktest.NewMutex(s, time.Minute)
		second := locktest.Result(func() error { return m.LockContext(t.Context()) })
		locktest.Queues(t, s, 2)
		time.Sleep(time.Second) // both mailboxes are open
		giveUp()
		if err := locktest.Wait(t, first, "the first gives up"); !errors.Is(err, context.Canceled) {
			t.Errorf("LockContext: %v", err)
		}
		s.Do("DEL", locktest.Key)
		freed := time.Now()
		if err := locktest.Wait(t, second, "the second has the lock"); err != nil {
			t.Fatal(err)
		}
		if d := time.Since(freed); d > 130*time.Millisecond {
			t.Errorf("the second had the lock after %v", d)
		}
		locktest.Unlock(t, m)
	})
}
