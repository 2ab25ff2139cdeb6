package systemtest

import (
	"errors"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A non-cluster client connected to a cluster node gets a permanent error that explains the fix.
func TestPlainClientOfACluster(t *testing.T) {
	t.Parallel()
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	other := a // the node that does not serve the key
	if _, moved := redis.IsMovedError(a.Admin.Get(t.Context(), locktest.Key).Err()); !moved {
		other = b
	}
	inDB, dbAdvice := a.Client(func(o *redis.Options) { o.DB = 1 }), "leave DB unset"
	if redis.HasErrorPrefix(inDB.Ping(t.Context()).Err(), "DB index") {
		dbAdvice = "a DB that exists on the server" // a Valkey 9 cluster may have several
	}
	for advice, client := range map[string]*redis.Client{
		"ClusterClient": other.Client(),
		dbAdvice:        inDB,
	} {
		for name, newLocker := range locktest.Lockers {
			f := newLocker(client, locktest.LongTTL)
			_, tryErr := f.TryLockContext(locktest.Context(t))
			for _, err := range []error{tryErr, f.LockContext(locktest.Context(t))} {
				if err == nil || errors.Is(err, warlock.ErrUnavailable) {
					t.Fatalf("%s: %v, want a permanent error", name, err)
				}
				locktest.Contains(t, err.Error(), advice, locktest.Key)
			}
			locktest.Contains(t, locktest.PanicText(f.Lock), advice)
		}
	}
}
