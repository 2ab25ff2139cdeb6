package lock

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The last reader unlocks just before a check for waiters starts. The client must
// not subscribe for the lease that has ended.
func TestCheckAfterTheLastReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(s.Client(), time.Hour, Settings{})
		l.TryLock(Read, WaitLimit{}) // does not subscribe
		g := l.state.grant
		l.Unlock(Read)
		g.checkForWaiters(t.Context())
		time.Sleep(time.Minute)
		if open := s.Admin.PubSubChannels(t.Context(), "*").Val(); len(open) > 0 {
			t.Errorf("the client is subscribed to %q for a released lease", open)
		}
	})
}
