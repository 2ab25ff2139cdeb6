package systemtest

import (
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// On some services scripts may not use INFO. Such a server cannot tell that it has come back
// with data that are a moment old. So it does not vote, and the error says what to do.
func TestPromiseNoVoteWithoutARunID(t *testing.T) {
	t.Parallel() // it mostly waits
	var s servers
	for range 3 {
		s = append(s, redistest.Start(t, "--rename-command", "INFO", "HIDDEN"))
	}
	const ttl = 5 * time.Second
	other := warlock.NewQuorumMutex(s.clients(hasty), locktest.Key, ttl)
	if other.TryLock() { // each server has a memory now, if it is to have one
		other.Unlock()
	}
	for _, server := range s {
		server.Do("SAVE")
	}
	holder := warlock.NewQuorumMutex(s.clients(hasty), locktest.Key, ttl, warlock.WithoutRenewal())
	err := holder.LockContext(locktest.Within(t))
	if err == nil {
		for _, server := range s[:2] {
			server.Kill()
			server.Restart()
		}
		for held := holder.Lease().Context(); held.Err() == nil; {
			if other.TryLock() && held.Err() == nil {
				t.Fatal("two hold the lock")
			}
		}
		t.Fatal("servers vote that cannot tell whether they have restarted")
	}
	if !strings.Contains(err.Error(), "QuorumPersistent") {
		t.Errorf("LockContext says %v", err)
	}
	use(s.mutex(ttl)) // with QuorumPersistent
}
