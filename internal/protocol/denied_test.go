package protocol_test

import (
	"testing"

	"github.com/warlock-go/warlock/internal/redistest"
)

// A script may be denied a command after it has freed the lock. A retry that finds the lock
// free must not report the lease as lost.
func TestReleaseDeniedHalfway(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		release := newLock(t, s.Client()).NewRelease(id(0, 0), 0)
		s.Mini.SetError("ERR ACL failure in script: no permissions to run the 'zrange' command")
		if err := release.Try(t.Context()); err == nil {
			t.Fatal("the denied release succeeded")
		}
		s.Mini.SetError("")
		if err := release.Try(t.Context()); err != nil {
			t.Errorf("the retry: %v", err)
		}
	})
}
