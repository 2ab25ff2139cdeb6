package systemtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A deployment is a set of servers and a way to connect to them.
type deployment struct {
	masters []*redistest.Server
	connect func() redis.UniversalClient
}

func (d deployment) client(t *testing.T) redis.UniversalClient {
	client := d.connect()
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func (d deployment) flush() {
	for _, s := range d.masters {
		s.Do("FLUSHALL")
	}
}

// everyCallWithAPrefix tests each kind of client that adds prefix to keys. format
// builds a key from a name and a number. Leases use a fake clock and a long TTL. It is
// the only such test of an AutoPipeliner, which cannot run in a synctest bubble.
func (d deployment) everyCallWithAPrefix(t *testing.T, prefix, format string) {
	for name, variant := range redistest.Variants {
		t.Run(name, func(t *testing.T) {
			d.flush()
			one, other := variant(d.client(t), prefix), variant(d.client(t), prefix)
			keyedWithAPrefix(t, one, other, format)
			othersWithAPrefix(t, one, other, format)
			acquireWithAPrefix(t, one, other, format)
			for _, s := range d.masters {
				for _, key := range s.Keys() {
					if !strings.HasPrefix(key, prefix) || strings.Count(key, prefix) != 1 {
						t.Fatalf("key %q does not have the prefix exactly once", key)
					}
				}
			}
		})
	}
}

func keysOf(format, name string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf(format, name, i))
	}
	return keys
}

// inBatches calls f for all keys concurrently, so that requests are batched.
func inBatches(t *testing.T, what string, keys []string, f func(key string) error) {
	t.Helper()
	var all sync.WaitGroup
	for _, key := range keys {
		all.Go(func() {
			if err := f(key); err != nil {
				t.Errorf("%s of %s: %v", what, key, err)
			}
		})
	}
	all.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// refused returns an error unless an attempt found the lock busy.
func refused(got bool, err error) error {
	if got {
		return errors.New("the lock has two holders")
	}
	return err
}

// renewed advances clock past the next renewal and waits until all leases are extended.
func renewed[L interface {
	Context() context.Context
	Deadline() time.Time
}](t *testing.T, clock *clockwork.FakeClock, leases ...L) {
	t.Helper()
	granted := clock.Now()
	clock.Advance(locktest.LongTTL / 2)
	for _, l := range leases {
		redistest.Eventually(t, func() bool {
			if l.Context().Err() != nil {
				t.Fatal(context.Cause(l.Context()))
			}
			return l.Deadline().After(granted.Add(locktest.LongTTL))
		}, "the lease is renewed")
	}
}

// keyedWithAPrefix exercises a Keyed's batches, renewals, List and hand-offs.
func keyedWithAPrefix(t *testing.T, one, other redis.UniversalClient, format string) {
	ctx, clock, keys := locktest.Context(t), clockwork.NewFakeClock(), keysOf(format, "id", 24)
	first := warlock.NewKeyed(one, "k:", locktest.LongTTL, warlock.WithClock(clock))
	second := warlock.NewKeyed(other, "k:", locktest.LongTTL)
	unlock, err := first.LockAll(ctx, keys[:12]...)
	must(t, err)
	inBatches(t, "lock", keys[12:], func(id string) error { return first.LockContext(ctx, id) })
	var leases []*warlock.Lease
	for _, id := range keys {
		leases = append(leases, first.Lease(id))
	}
	renewed(t, clock, leases...)
	inBatches(t, "try", keys, func(id string) error {
		return refused(second.TryLockContext(ctx, id))
	})
	want := slices.Sorted(slices.Values(keysOf(format, "k:id", 24)))
	for _, pattern := range []string{"*", "k:id:*"} {
		if got := listed(t, other, pattern); !slices.Equal(got, want) {
			t.Errorf("List(%q) has %d of 24 locks: %q", pattern, len(got), got)
		}
	}
	waited := locktest.Go(func() error {
		return second.DoAll(ctx, keys, func(context.Context) error { return nil })
	})
	unlock()
	inBatches(t, "unlock", keys[12:], func(id string) error { return first.UnlockContext(ctx, id) })
	must(t, locktest.Wait(t, waited, "the other process has had the locks"))
}

func listed(t *testing.T, client redis.UniversalClient, pattern string) (keys []string) {
	t.Helper()
	for status, err := range warlock.List(t.Context(), client, pattern) {
		must(t, err)
		keys = append(keys, status.Key)
	}
	slices.Sort(keys)
	return keys
}

// acquireWithAPrefix exercises batches, renewals and hand-offs for each mode of Acquire.
func acquireWithAPrefix(t *testing.T, one, other redis.UniversalClient, format string) {
	for name, mode := range map[string][]warlock.Option{
		"exclusive": nil, "shared": {warlock.WithShared()}, "limit": {warlock.WithLimit(2)},
	} {
		ctx, clock, keys := locktest.Context(t), clockwork.NewFakeClock(), keysOf(format, name, 12)
		locks, opts := make([]*warlock.Lock, len(keys)), append(mode, warlock.WithClock(clock))
		inBatches(t, "acquire", keys, func(key string) (err error) {
			i := slices.Index(keys, key)
			locks[i], err = warlock.Acquire(ctx, one, key, locktest.LongTTL, opts...)
			return err
		})
		renewed(t, clock, locks...)
		inBatches(t, "hand off", keys, func(key string) error {
			next := locktest.Go(func() error {
				l, err := warlock.Acquire(ctx, other, key, locktest.LongTTL)
				return errors.Join(err, l.Release(ctx))
			})
			return errors.Join(locks[slices.Index(keys, key)].Release(ctx), <-next)
		})
	}
}

// othersWithAPrefix exercises the other lock types and the calls that take a lease ID.
func othersWithAPrefix(t *testing.T, one, other redis.UniversalClient, format string) {
	ctx, clock, keys := locktest.Context(t), clockwork.NewFakeClock(), keysOf(format, "lock", 5)
	fake := warlock.WithClock(clock)
	minHold := warlock.NewMutex(one, keys[0], locktest.LongTTL, warlock.WithMinHold(locktest.LongTTL))
	retained := warlock.NewMutex(one, keys[1], locktest.LongTTL, warlock.WithRetention(time.Minute))
	m := warlock.NewMutex(one, keys[2], locktest.LongTTL, fake)
	rw := warlock.NewRWMutex(one, keys[3], locktest.LongTTL, fake)
	sem := warlock.NewSemaphore(one, keys[4], 1, locktest.LongTTL, fake)
	locktest.LockOnce(t, minHold)
	locktest.Lock(t, retained)
	err := sem.Do(ctx, func(held context.Context) error {
		renewed(t, clock, locktest.Lock(t, m), locktest.RLock(t, rw), warlock.LeaseFrom(held))
		inBatches(t, "try", keys, func(key string) error {
			return refused(warlock.NewMutex(other, key, locktest.LongTTL).TryLockContext(ctx))
		})
		return nil
	})
	must(t, err)
	locktest.RUnlock(t, rw)
	locktest.Unlock(t, retained)
	id := m.Lease().ID()
	if s, err := warlock.Inspect(ctx, other, keys[2]); len(s.Holders) != 1 || s.Holders[0].ID != id {
		t.Errorf("Inspect: %+v, %v", s, err)
	}
	err = warlock.Extend(ctx, other, keys[2], id, 2*locktest.LongTTL)
	if err = errors.Join(err, warlock.Release(ctx, other, keys[2], id)); err != nil {
		t.Fatal(err)
	}
	for _, key := range keys[1:] {
		locktest.LockOnce(t, warlock.NewMutex(other, key, locktest.LongTTL))
	}
	if err := m.UnlockContext(ctx); !errors.Is(err, warlock.ErrLeaseLost) {
		t.Errorf("unlock after Release: %v", err)
	}
}
