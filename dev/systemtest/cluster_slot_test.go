package systemtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these subtests of TestOnACluster, a slot is being migrated to the other node.

// movingKey is a key prefix with a hash tag, so all its keys are in one slot.
const movingKey = locktest.Prefix + "{moving}"

func movingKeys(s *redistest.Server) []any {
	return s.Do("CLUSTER", "GETKEYSINSLOT", s.Do("CLUSTER", "KEYSLOT", movingKey), 100).([]any)
}

// openSlot starts migrating the slot, which must have keys. The migration is aborted when t ends.
func (d deployment) openSlot(t *testing.T) (from, to *redistest.Server) {
	from, to = d.masters[0], d.masters[1]
	if len(movingKeys(from)) == 0 {
		from, to = to, from
	}
	redistest.BeginMigration(t, from, to, movingKey)
	t.Cleanup(d.stabilize)
	return from, to
}

func (d deployment) stabilize() {
	for _, s := range d.masters {
		s.Do("CLUSTER", "SETSLOT", s.Do("CLUSTER", "KEYSLOT", movingKey), "STABLE")
	}
}

// documentedClient returns a client with the ACL from operations.md, minus the given rule.
func (d deployment) documentedClient(t *testing.T, without string) redis.UniversalClient {
	rules := locktest.DocumentedACL(t, "../..", locktest.ACLCluster)
	rules = slices.DeleteFunc(rules, func(rule string) bool { return rule == without })
	for _, s := range d.masters {
		locktest.SetUser(s, rules...)
	}
	opts := d.clusterOptions()
	opts.Username, opts.Password = locktest.User, locktest.Password
	client := redis.NewClusterClient(opts)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// waitInMovingSlot locks while the source node has the fence key but not the script's other keys.
func (d deployment) waitInMovingSlot(t *testing.T) {
	locktest.LockOnce(t, warlock.NewMutex(d.client(t), movingKey, locktest.LongTTL))
	from, _ := d.openSlot(t)
	client := from.Client(locktest.NoRetries)
	m := warlock.NewMutex(client, movingKey, locktest.LongTTL)
	_, err := m.TryLockContext(t.Context())
	if text := fmt.Sprint(err); !strings.Contains(text, "TRYAGAIN") {
		t.Fatalf("TryLockContext: %v, want TRYAGAIN", err)
	}
	var attempts atomic.Int64 // including the new client's questions for its database
	client.AddHook(redistest.BeforeScript(func(redis.Cmder) { attempts.Add(1) }))
	done := locktest.Go(func() error { return m.LockContext(locktest.Context(t)) })
	redistest.Eventually(t, func() bool { return attempts.Load() > 2 }, "the waiter retries")
	d.stabilize()
	must(t, locktest.Wait(t, done, "LockContext returns"))
	locktest.Unlock(t, m)
}

// extendInMovingSlot has a new client with OnConnect extend a lease whose keys have moved.
func (d deployment) extendInMovingSlot(t *testing.T) {
	m := warlock.NewMutex(d.client(t), movingKey, locktest.LongTTL)
	id := locktest.Lock(t, m).ID()
	from, to := d.openSlot(t)
	redistest.MoveKeys(t, from, to, movingKeys(from)...)
	opts := d.clusterOptions()
	opts.OnConnect = func(context.Context, *redis.Conn) error { return nil }
	client := redis.NewClusterClient(opts)
	defer client.Close()
	if err := warlock.Extend(locktest.Context(t), client, movingKey, id, time.Hour); err != nil {
		t.Error(err)
	}
	redistest.MoveSlot(t, from, to, movingKey, func() {})
	locktest.Unlock(t, m)
}

// renewInMovingSlot renews and extends a lease of each type after the given keys have moved.
func (d deployment) renewInMovingSlot(t *testing.T, moved string) {
	client, clock := d.documentedClient(t, ""), clockwork.NewFakeClock()
	m := warlock.NewMutex(client, movingKey+"m", locktest.LongTTL, warlock.WithClock(clock))
	rw := warlock.NewRWMutex(client, movingKey+"rw", locktest.LongTTL, warlock.WithClock(clock))
	k := warlock.NewKeyed(client, movingKey, locktest.LongTTL, warlock.WithClock(clock))
	sem := warlock.NewSemaphore(client, movingKey+"s", 2, locktest.LongTTL, warlock.WithClock(clock))
	held := map[string]*warlock.Lease{
		"m": locktest.Lock(t, m), "rw": locktest.RLock(t, rw),
		"k": locktest.MustLock(t, locktest.KeyedWriteLocker(k, "k")),
	}
	err := sem.Do(locktest.Context(t), func(ctx context.Context) error {
		held["s"] = warlock.LeaseFrom(ctx)
		from, to := d.openSlot(t)
		moveSomeKeys(t, from, to, moved)
		renewed(t, clock, slices.Collect(maps.Values(held))...)
		for name, lease := range held {
			if err := warlock.Extend(ctx, client, movingKey+name, lease.ID(), time.Hour); err != nil {
				t.Errorf("the lease of %s cannot be extended: %v", name, err)
			}
		}
		redistest.MoveSlot(t, from, to, movingKey, func() {})
		return nil
	})
	ctx := t.Context()
	err = errors.Join(err, m.UnlockContext(ctx), rw.RUnlockContext(ctx), k.UnlockContext(ctx, "k"))
	if err != nil {
		t.Error(err)
	}
}

func moveSomeKeys(t *testing.T, from, to *redistest.Server, which string) {
	for _, name := range movingKeys(from) {
		key := name.(string)
		isLock, isReaders := !strings.Contains(key, "warlock:"), strings.HasSuffix(key, ":readers")
		if which == "all" || which == "lock" && isLock || which == "readers" && isReaders {
			redistest.MoveKeys(t, from, to, key)
		}
	}
}

// renewWithoutASKING checks that the log and the lost-lease error name the denied command.
func (d deployment) renewWithoutASKING(t *testing.T) {
	clock, log := clockwork.NewFakeClock(), new(redistest.Log)
	m := warlock.NewMutex(d.documentedClient(t, "+asking"), movingKey, locktest.LongTTL,
		warlock.WithClock(clock), warlock.WithLogger(log.Logger()))
	lease := locktest.Lock(t, m)
	from, to := d.openSlot(t)
	moveSomeKeys(t, from, to, "all")
	clock.Advance(locktest.LongTTL / 2)
	redistest.Eventually(t, func() bool { return log.String() != "" }, "the failure is logged")
	locktest.Contains(t, log.String(), "'asking'")
	clock.Advance(locktest.LongTTL)
	locktest.Wait(t, lease.Context().Done(), "the lease ends")
	err := m.UnlockContext(t.Context())
	if !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("UnlockContext: %v, want ErrLeaseLost", err)
	}
	locktest.Contains(t, fmt.Sprint(err), "'asking'")
}
