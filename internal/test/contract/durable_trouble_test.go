package contract_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A client of a type of the user's own may send WAIT to another server than the lock's.
func TestReplicasNeedAKnownClient(t *testing.T) {
	client := wrapped{redistest.StartMini(t).Client()}
	for _, f := range []func(){
		func() { warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithReplicas(1)) },
		func() { warlock.NewKeyed(client, locktest.Prefix, locktest.Long, warlock.WithReplicas(1)) },
	} {
		locktest.Contains(t, locktest.PanicOf(f), "warlock: WithReplicas", "wrapped", "*redis.ClusterClient")
	}
}

// withoutReplicas has s answer WAIT as late as an idle Redis without replicas
// may. It returns the number of WAITs so far.
func withoutReplicas(s *redistest.Server) *atomic.Int64 {
	waits := new(atomic.Int64)
	s.Mini.Server().SetPreHook(func(c *server.Peer, cmd string, args ...string) bool {
		if cmd != "WAIT" {
			return false
		}
		waits.Add(1)
		ms, _ := strconv.Atoi(args[1])
		time.Sleep(time.Duration(ms+100) * time.Millisecond)
		c.WriteInt(0)
		return true
	})
	return waits
}

// An idle Redis ends a WAIT up to 100 ms late. A call waits for that answer, and
// says that replicas are missing, whatever the client's ReadTimeout is.
func TestWaitEndsLate(t *testing.T) {
	for name, c := range map[string]struct {
		waits int64
		call  func(context.Context, *warlock.Keyed) error
	}{
		"LockContext": {1, func(ctx context.Context, k *warlock.Keyed) error {
			return k.LockContext(ctx, "1")
		}},
		"TryLockContext": {1, func(ctx context.Context, k *warlock.Keyed) error {
			_, err := k.TryLockContext(ctx, "1")
			return err
		}},
		"LockAll": {2, func(ctx context.Context, k *warlock.Keyed) error { // it tries, then waits
			_, err := k.LockAll(ctx, "1", "2", "3")
			return err
		}},
	} {
		for _, ms := range []time.Duration{10, 100, 200, 3000} {
			read := func(o *redis.Options) { o.ReadTimeout = ms * time.Millisecond }
			t.Run(fmt.Sprintf("%s, %d ms", name, ms), func(t *testing.T) {
				redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
					client, waits := s.Client(read), withoutReplicas(s)
					locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, time.Minute))
					k := warlock.NewKeyed(client, locktest.Prefix, time.Minute, warlock.WithReplicas(1))
					err := c.call(locktest.Within(t), k)
					if n := waits.Load(); !errors.Is(err, warlock.ErrNotDurable) || n != c.waits {
						t.Errorf("%v after %d WAITs, want ErrNotDurable after %d", err, n, c.waits)
					}
					locktest.OnlyFence(t, s)
				})
			})
		}
	}
}
