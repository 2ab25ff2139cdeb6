package contract_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestCallsSurviveScriptFlush(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		ctx, client := t.Context(), s.Client()
		m := mutexOf(client)
		extend := func(context.Context) error { return m.Lease().Extend(ctx, time.Hour) }
		extendByID := func(context.Context) error {
			return warlock.Extend(ctx, client, locktest.Key, m.Lease().ID(), time.Hour)
		}
		for range 2 { // on first use, a client sends some scripts as source
			for _, call := range []contextCall{m.LockContext, extend, extendByID, m.UnlockContext} {
				s.Do("SCRIPT", "FLUSH")
				succeedsBy(t, 0, goCall(ctx, call))
			}
		}
		s.Kill()
		s.Restart()
		succeedsBy(t, 0, goCall(ctx, m.LockContext))
	})
}

// The holder notices a missing key at its next renewal. The renewal does not
// re-create the key, and fencing tokens keep increasing.
func TestKeyDisappears(t *testing.T) {
	const ttl = 300 * time.Millisecond
	for _, command := range [][]any{{"FLUSHALL"}, {"DEL", locktest.Key}, {"SET", locktest.Key, "x"}} {
		t.Run(fmt.Sprint(command[0]), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				m := locktest.NewMutex(s, ttl)
				l := locktest.Lock(t, m)
				s.Do(command...)
				locktest.WaitExactly(t, ttl/3, l.Context().Done(), "the lease ends")
				mustMatch(t, context.Cause(l.Context()), warlock.ErrLeaseLost)
				if s.Get(locktest.Key) == l.ID() {
					t.Error("the key was created again")
				}
				s.Do("DEL", locktest.Key)
				wantHigherToken(t, locktest.Lock(t, locktest.NewMutex(s, ttl)), l.Fence())
				mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
			})
		})
	}
}

// A deletion sends no notification, so a waiter polls after 4 s, however long the TTL is.
func TestWaiterNoticesDeletedKey(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		locked := goCall(t.Context(), newLocker(s.Client(), locktest.LongTTL).LockContext)
		waitSubscribed(t, s, 1)
		s.Do("DEL", locktest.Key)
		mustMatch(t, locktest.WaitExactly(t, 4*time.Second, locked, "the waiter has the lock"), nil)
	})
}
