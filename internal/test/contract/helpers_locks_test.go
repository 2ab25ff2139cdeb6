package contract_test

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func mutexOf(c *redis.Client) *warlock.Mutex {
	return warlock.NewMutex(c, locktest.Key, time.Minute)
}
func rwOf(c *redis.Client) *warlock.RWMutex {
	return warlock.NewRWMutex(c, locktest.Key, time.Minute)
}
func keyedOf(c *redis.Client) *warlock.Keyed {
	return warlock.NewKeyed(c, locktest.Prefix, time.Minute)
}

var silently = warlock.WithLogger(slog.New(slog.DiscardHandler))

func numberedIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, strconv.Itoa(i))
	}
	return ids
}

// lockEach locks the ids one by one, and returns their leases.
func lockEach(k *warlock.Keyed, ids []string) (leases []*warlock.Lease) {
	for _, id := range ids {
		k.Lock(id)
		leases = append(leases, k.Lease(id))
	}
	return leases
}

// foreignID has the form of the library's lease IDs, so waiters expect to be notified.
const foreignID = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a:1"

// eachLocker runs test in a bubble for each of locktest.Lockers.
func eachLocker(t *testing.T, test func(*testing.T, *redistest.Server, locktest.NewLocker)) {
	t.Helper()
	eachLockerIn(t, locktest.Lockers, test)
}

// eachWriter is like eachLocker, but only for write locks.
func eachWriter(t *testing.T, test func(*testing.T, *redistest.Server, locktest.NewLocker)) {
	t.Helper()
	writers := make(map[string]locktest.NewLocker)
	for name, kind := range locktest.Kinds {
		writers[name] = kind.WriteLocker
	}
	eachLockerIn(t, writers, test)
}

func eachLockerIn(
	t *testing.T, lockers map[string]locktest.NewLocker,
	test func(*testing.T, *redistest.Server, locktest.NewLocker),
) {
	t.Helper()
	for name, newLocker := range lockers {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, newLocker) })
		})
	}
}

// holds reports whether the server lists f's lease as a holder.
func holds(s *redistest.Server, f locktest.Locker) bool {
	id := f.Lease().ID()
	if f.IsReader() {
		return s.Get(locktest.Key) == locktest.Shared && s.Do("ZSCORE", locktest.Readers, id) != nil
	}
	return s.Get(locktest.Key) == id && id != ""
}

// lockersAndPermit returns locktest.Lockers plus a Semaphore permit.
func lockersAndPermit() map[string]locktest.NewLocker {
	lockers := maps.Clone(locktest.Lockers)
	lockers["Semaphore"] = locktest.PermitLocker
	return lockers
}

const acquireTTL = 3 * time.Second

// eachMode runs test in a bubble for each mode of Acquire.
func eachMode(t *testing.T, test func(*testing.T, *redistest.Server, ...warlock.Option)) {
	for name, mode := range map[string][]warlock.Option{
		"exclusive": nil, "shared": {warlock.WithShared()}, "limit": {warlock.WithLimit(1)},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) { test(t, s, mode...) })
		})
	}
}

func mustAcquire(t *testing.T, client redis.UniversalClient, opts ...warlock.Option) *warlock.Lock {
	t.Helper()
	l, err := warlock.Acquire(locktest.Context(t), client, locktest.Key, acquireTTL, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func wantRelease(t *testing.T, l *warlock.Lock, want error) {
	t.Helper()
	if err := l.Release(t.Context()); !errors.Is(err, want) {
		t.Errorf("Release: %v, want %v", err, want)
	}
}

type heldLease interface {
	Wanted() <-chan struct{}
	Extend(context.Context, time.Duration) error
}

// A use acquires a lock, runs fn, and releases the lock.
type use func(ctx context.Context, fn func(heldLease)) error

func useDo(do func(context.Context, func(context.Context) error) error) use {
	return func(ctx context.Context, fn func(heldLease)) error {
		return do(ctx, func(ctx context.Context) error { fn(warlock.LeaseFrom(ctx)); return nil })
	}
}

func useAcquire(client *redis.Client, opts ...warlock.Option) use {
	return func(ctx context.Context, fn func(heldLease)) error {
		l, err := warlock.Acquire(ctx, client, locktest.Key, wantedTTL, opts...)
		if err != nil {
			return err
		}
		fn(l)
		return l.Release(ctx)
	}
}

func (u use) once(ctx context.Context) error { return u(ctx, func(heldLease) {}) }

// newSemaphore returns a Semaphore with its own client, to simulate a separate process.
func newSemaphore(s *redistest.Server, n int, opts ...warlock.Option) *warlock.Semaphore {
	return warlock.NewSemaphore(s.Client(), locktest.Key, n, locktest.LongTTL, opts...)
}

// acquirePermits acquires n permits.
func acquirePermits(t *testing.T, s *warlock.Semaphore, n int) {
	t.Helper()
	for range n {
		if err := s.Acquire(locktest.Context(t)); err != nil {
			t.Fatal(err)
		}
	}
}

func releasePermits(t *testing.T, s *warlock.Semaphore, n int) {
	t.Helper()
	for range n {
		if err := s.ReleaseContext(locktest.Context(t)); err != nil {
			t.Fatal(err)
		}
	}
}

type observe func(e warlock.Event)

func (o observe) Observe(_ context.Context, e warlock.Event) { o(e) }

// waitBehindForeignHolder starts m.LockContext behind a holder that exists only as a
// key in Redis. scripts counts the scripts that m sends from then on.
func waitBehindForeignHolder(
	t *testing.T, s *redistest.Server,
) (m *warlock.Mutex, waiter *locktest.Pending, scripts *atomic.Int64) {
	client := s.Client()
	m = warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
	s.Do("SET", locktest.Key, foreignID, "PX", locktest.LongTTL.Milliseconds())
	waiter = locktest.Begin(t, m.LockContext)
	return m, waiter, redistest.CountScripts(client)
}

// writerAndReader is like eachLocker, for behavior that depends only on the mode of a lock.
func writerAndReader(t *testing.T, test func(*testing.T, *redistest.Server, locktest.NewLocker)) {
	t.Helper()
	eachLockerIn(t, redistest.Sample(locktest.Lockers, "Mutex", "Keyed reads"), test)
}

// wantDeadline fails the test unless l was granted or extended just now, for ttl.
func wantDeadline(t *testing.T, l *warlock.Lease, ttl time.Duration) {
	t.Helper()
	if got, want := time.Until(l.Deadline()), ttl-lease.Margin(ttl); got != want {
		t.Errorf("the deadline is in %v, want %v", got, want)
	}
}

func lockAllOf(t *testing.T, k *warlock.Keyed, ids []string) (unlock func()) {
	t.Helper()
	unlock, err := k.LockAll(t.Context(), ids...)
	mustMatch(t, err, nil)
	return unlock
}
