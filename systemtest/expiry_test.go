package systemtest

import (
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Promise: nothing is left. A user may not read the queue, so the script fails behind its
// writes. What it has written expires.
func TestPromiseNothingIsLeftOfADeniedWait(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "clerk", "on", "nopass", "allkeys", "allchannels", "+@all", "-zrange")
	locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
	client := s.Client(func(o *redis.Options) { o.Username, o.Password = "clerk", "any" })
	if err := warlock.NewMutex(client, locktest.Key, locktest.Long).LockContext(locktest.Within(t)); err == nil {
		t.Error("the lock is taken, and was locked")
	}
	for _, key := range s.Keys() {
		if s.Do("PTTL", key) == int64(-1) {
			t.Errorf("%s never expires", key)
		}
	}
}
