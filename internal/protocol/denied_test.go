package protocol_test

import (
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A script may be denied a command after it has freed the lock. A retry that finds the lock
// free must not report the lease as lost.
func TestReleaseDeniedHalfway(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		release := newLock(t, s.Client()).NewRelease(id(0, 0))
		s.Link.SetError("ERR ACL failure in script: no permissions to run the 'zrange' command")
		if err := release.Try(t.Context()); err == nil {
			t.Fatal("the denied release succeeded")
		}
		s.Link.SetError("")
		if err := release.Try(t.Context()); err != nil {
			t.Errorf("the retry: %v", err)
		}
	})
}

// A script that is denied a command before its first write has not freed the lock. A retry that
// finds the lock free must report the lease as lost.
func TestReleaseDeniedBeforeItsWrite(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, command := range []string{"get", "time"} {
			release := newLock(t, s.Client()).NewRelease(id(0, 0))
			s.Link.SetError(
				"ERR ACL failure in script: no permissions to run the '" + command + "' command")
			if err := release.Try(t.Context()); err == nil {
				t.Fatal("the denied release succeeded")
			}
			s.Link.SetError("")
			if err := release.Try(t.Context()); !errors.Is(err, protocol.ErrNotHeld) {
				t.Errorf("the retry after a denied %s: %v, want ErrNotHeld", command, err)
			}
		}
	})
}

// Only a renewal that has run PEXPIRE shows that the user was allowed it.
func TestRenewalRecordsPEXPIRE(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := newLock(t, s.Client())
		l.SharePermissions(new(protocol.Permissions))
		if _, err := l.Acquire(t.Context(), protocol.Request{ID: "a", TTL: ttl}); err != nil {
			t.Fatal(err)
		}
		for _, to := range []time.Duration{ttl / 2, 2 * ttl} {
			if err := l.Extend(t.Context(), "a", to); err != nil {
				t.Fatal(err)
			}
			s.Link.SetError("NOPERM no permissions to run the 'pexpire' command")
			if err := l.Extend(t.Context(), "a", to); protocol.IsPermanent(err) != (to < ttl) {
				t.Errorf("after a renewal to %v: %v: Kind %d", to, err, protocol.KindOf(err))
			}
			s.Link.SetError("")
		}
	})
}
