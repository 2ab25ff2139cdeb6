package lock

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The last reader unlocks when a later one is about to have Redis asked. The client does
// not listen for the lease that has ended.
func TestLookAfterTheLastReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(s.Client(), time.Hour, Options{})
		l.TryLock(Read) // which needs no mailbox
		g := l.grant
		l.Unlock(Read)
		l.look(t.Context(), g)
		time.Sleep(time.Minute)
		if open := s.Admin.PubSubChannels(t.Context(), "*").Val(); len(open) > 0 {
			t.Errorf("the client listens on %q for a lease that nobody has", open)
		}
	})
}
