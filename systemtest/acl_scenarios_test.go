package systemtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These are the scenarios of TestDeniedCommandsAreNamed. In each, the user's lock meets
// a rival that may use all commands. A scenario ends at the user's first error.

type aclScenario struct {
	name string
	run  func(*aclCase)
}

// An aclLock is a lock of any kind.
type aclLock struct {
	lock, unlock func(context.Context) error
	try          func(context.Context) (bool, error) // nil for LockAll
	leases       int                                 // how many it holds when locked
}

// An aclKind makes a lock. There are several clients only for a quorum.
type aclKind func(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock

func aclMutex(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
	var m *warlock.Mutex
	if len(clients) > 1 {
		m = warlock.NewQuorumMutex(clients, key, locktest.Long, opts...)
	} else {
		m = warlock.NewMutex(clients[0], key, locktest.Long, opts...)
	}
	return aclLock{m.LockContext, m.UnlockContext, m.TryLockContext, 1}
}

func aclWriter(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
	rw := warlock.NewRWMutex(clients[0], key, locktest.Long, opts...)
	return aclLock{rw.LockContext, rw.UnlockContext, rw.TryLockContext, 1}
}

func aclReader(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
	if len(clients) > 1 {
		k, id := newACLKeyed(clients, key, opts)
		f := locktest.ReadsOfID(k, id)
		return aclLock{f.LockContext, f.UnlockContext, f.TryLockContext, 1}
	}
	rw := warlock.NewRWMutex(clients[0], key, locktest.Long, opts...)
	return aclLock{rw.RLockContext, rw.RUnlockContext, rw.TryRLockContext, 1}
}

func aclSemaphore(limit int) aclKind {
	return func(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
		s := warlock.NewSemaphore(clients[0], key, limit, locktest.Long, opts...)
		return aclLock{s.Acquire, s.ReleaseContext, s.TryAcquireContext, 1}
	}
}

func newACLKeyed(
	clients []redis.UniversalClient, key string, opts []warlock.Option,
) (k *warlock.Keyed, id string) {
	id = strings.TrimPrefix(key, locktest.Prefix)
	if len(clients) > 1 {
		return warlock.NewQuorumKeyed(clients, locktest.Prefix, locktest.Long, opts...), id
	}
	return warlock.NewKeyed(clients[0], locktest.Prefix, locktest.Long, opts...), id
}

func aclKeyed(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
	f := locktest.WritesOfID(newACLKeyed(clients, key, opts))
	return aclLock{f.LockContext, f.UnlockContext, f.TryLockContext, 1}
}

// aclLockAll locks enough ids beside that of key for their requests to be batched.
func aclLockAll(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
	k, id := newACLKeyed(clients, key, opts)
	ids := []string{id}
	for n := range 7 {
		ids = append(ids, fmt.Sprint(id, n))
	}
	var unlockAll func()
	lock := func(ctx context.Context) (err error) {
		unlockAll, err = k.LockAll(ctx, ids...)
		return err
	}
	unlock := func(ctx context.Context) error {
		select {
		case err := <-locktest.Result(func() error { unlockAll(); return nil }): // it logs errors
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return aclLock{lock, unlock, nil, len(ids)}
}

func (k aclKind) with(more warlock.Option) aclKind {
	return func(clients []redis.UniversalClient, key string, opts ...warlock.Option) aclLock {
		return k(clients, key, append(opts, more)...)
	}
}

// An aclPair is the kind of the user's lock and that of a rival which it excludes.
type aclPair struct{ user, rival aclKind }

var (
	aclRetention = warlock.WithRetention(locktest.Long)
	aclRetaining = aclKind(aclMutex).with(aclRetention)
	aclMinHold   = warlock.WithMinHold(20 * time.Millisecond)

	aclPairs = map[string]aclPair{
		"Mutex":                 {aclMutex, aclMutex},
		"writer":                {aclWriter, aclReader},
		"reader":                {aclReader, aclMutex},
		"Semaphore":             {aclSemaphore(1), aclSemaphore(1)},
		"Keyed":                 {aclKeyed, aclMutex},
		"LockAll":               {aclLockAll, aclMutex},
		"WithRetention":         {aclRetaining, aclRetaining},
		"WithMinHold":           {aclKind(aclMutex).with(aclMinHold), aclMutex},
		"reader WithMinHold":    {aclKind(aclReader).with(aclMinHold), aclMutex},
		"WithReplicas":          {aclKind(aclMutex).with(warlock.WithReplicas(1)), aclMutex},
		"LockAll WithReplicas":  {aclKind(aclLockAll).with(warlock.WithReplicas(1)), aclMutex},
		"writer among retained": {aclWriter, aclKind(aclReader).with(aclRetention)},
	}
)

// pairScenarios returns each basic scenario for each of the named pairs.
func pairScenarios(names ...string) (all []aclScenario) {
	for _, name := range names {
		p := aclPairs[name]
		all = append(all,
			aclScenario{name + " is refused", p.refused},
			aclScenario{name + " hands off", p.handsOff},
			aclScenario{name + " locks and unlocks", p.locksAndUnlocks},
			aclScenario{name + " waits", p.waits},
			aclScenario{name + " gives up", p.givesUp},
			aclScenario{name + " renews", func(c *aclCase) { c.renews(p.user, func() {}) }},
		)
	}
	return all
}

var byKeyScenarios = []aclScenario{
	{"Inspect", inspects}, {"List", lists}, {"Extend and Release", extendsAndReleases},
}

func serverScenarios() []aclScenario {
	return slices.Concat(pairScenarios(slices.Sorted(maps.Keys(aclPairs))...), byKeyScenarios,
		[]aclScenario{
			{"reader joins", func(c *aclCase) { c.joins(aclReader) }},
			{"Semaphore joins", func(c *aclCase) { c.joins(aclSemaphore(2)) }},
			{"Mutex waits ahead of another", waitsAhead},
			{"Lease.Extend", extendsLease},
		})
}

func clusterScenarios() []aclScenario {
	return slices.Concat(pairScenarios("Mutex", "LockAll"), byKeyScenarios,
		[]aclScenario{{"List on one node", listsOnOneNode}})
}

func movingSlotScenarios() (all []aclScenario) {
	for _, name := range []string{"Mutex", "reader", "Semaphore", "Keyed"} {
		all = append(all, aclScenario{name + " renews", aclPairs[name].renewsInMovingSlot})
	}
	return all
}

func quorumScenarios() []aclScenario { return pairScenarios("Mutex", "reader") }

func (c *aclCase) newLock(kind aclKind, opts ...warlock.Option) aclLock {
	return kind(c.clients, c.key, append(opts, warlock.WithLogger(c.log.Logger()))...)
}

// newRival returns an administrator's lock.
func (c *aclCase) newRival(kind aclKind) aclLock {
	return kind(c.servers.admins, c.key, warlock.WithClock(c.clock))
}

// heldByRival returns a rival that holds the lock.
func (c *aclCase) heldByRival(kind aclKind) aclLock {
	rival := c.newRival(kind)
	c.awaitRival(locktest.Result(func() error { return rival.lock(c.ctx) }))
	c.awaitHeld()
	return rival
}

func (c *aclCase) awaitHeld() {
	c.await("all servers have the lock", func() bool {
		return c.everywhere(func(s warlock.Status) bool { return len(s.Holders) > 0 })
	})
}

// queue starts a wait for l, and returns once that is the nth in the queue or has ended.
func (c *aclCase) queue(ctx context.Context, l aclLock, n int) <-chan error {
	done := locktest.Result(func() error { return l.lock(ctx) })
	c.await("the waiter is queued", func() bool {
		return len(done) > 0 ||
			c.everywhere(func(s warlock.Status) bool { return len(s.Waiting) >= n })
	})
	return done
}

// checkStillWaits fails the test if a waiter was granted a lock that is held. It returns false
// if the waiter has failed.
func (c *aclCase) checkStillWaits(done <-chan error) bool {
	if len(done) > 0 && !c.failed(<-done) {
		c.Fatal("two holders")
	}
	return !c.reported
}

// awaitRival waits for a rival to get a lock that should be free.
func (c *aclCase) awaitRival(rival <-chan error) {
	c.await("the rival has the lock, or the log says why not", func() bool {
		return len(rival) > 0 || c.log.Count("failed")+c.log.Count("could not") > 0
	})
	if len(rival) > 0 {
		c.must(<-rival)
	}
}

func (p aclPair) refused(c *aclCase) {
	l := c.newLock(p.user)
	if l.try == nil {
		return
	}
	c.heldByRival(p.rival)
	if ok, err := l.try(c.ctx); !c.failed(err) && ok {
		c.Fatal("two holders")
	}
}

func (p aclPair) locksAndUnlocks(c *aclCase) {
	l, rival := c.newLock(p.user), c.newRival(p.rival)
	if c.failed(l.lock(c.ctx)) {
		c.awaitCleanup(func(s warlock.Status) bool { return len(s.Holders) == 0 })
		return
	}
	c.awaitHeld()
	ok, err := rival.try(c.ctx)
	if c.must(err); ok {
		c.Fatal("two holders")
	}
	if !c.failed(l.unlock(c.ctx)) {
		c.awaitRival(locktest.Result(func() error { return rival.lock(c.ctx) }))
	}
}

func (p aclPair) handsOff(c *aclCase) {
	l := c.newLock(p.user)
	if c.failed(l.lock(c.ctx)) {
		return
	}
	c.awaitHeld()
	rival := c.queue(c.ctx, c.newRival(p.rival), 1)
	if len(rival) > 0 {
		c.Fatalf("the rival did not wait: %v", <-rival)
	}
	if !c.failed(l.unlock(c.ctx)) {
		c.awaitRival(rival)
	}
}

func (p aclPair) waits(c *aclCase) {
	l, rival := c.newLock(p.user), c.heldByRival(p.rival)
	done := c.queue(c.ctx, l, 1)
	if !c.checkStillWaits(done) {
		return
	}
	c.must(rival.unlock(c.ctx))
	if !c.failed(<-done) {
		c.failed(l.unlock(c.ctx))
	}
}

func (p aclPair) givesUp(c *aclCase) {
	c.heldByRival(p.rival)
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	done := c.queue(ctx, c.newLock(p.user), 1)
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) && !c.failed(err) {
		c.Fatal("two holders")
	}
	c.awaitCleanup(func(s warlock.Status) bool { return len(s.Waiting) == 0 })
}

// awaitCleanup waits until a call that did not get the lock has left nothing behind. Otherwise
// rivals would find the lock busy although nobody holds it.
func (c *aclCase) awaitCleanup(clean func(warlock.Status) bool) {
	c.await("the call has left nothing in Redis, or the log says why", func() bool {
		return c.log.Count("could not") > 0 || c.everywhere(clean)
	})
}

// renewals is an Observer that passes on the outcome of each renewal.
type renewals chan error

func (r renewals) Observe(_ context.Context, e warlock.Event) {
	if e.Kind == warlock.EventRenewed || e.Kind == warlock.EventRenewalFailed {
		select {
		case r <- e.Err:
		default:
		}
	}
}

// renews locks, calls meanwhile, and has the lease renewed. If that fails, it lets the lease
// run out.
func (c *aclCase) renews(kind aclKind, meanwhile func()) {
	clock, outcomes, failures := clockwork.NewFakeClock(), make(renewals, 100), 0
	l := c.newLock(kind, warlock.WithClock(clock), warlock.WithObserver(outcomes))
	if c.failed(l.lock(c.ctx)) {
		return
	}
	c.awaitHeld()
	meanwhile()
	c.await("the lease has aged in Redis", func() bool { // or a renewal needs no PEXPIRE
		return c.servers.admins[0].PTTL(c.ctx, c.key).Val() < locktest.Long
	})
	clock.Advance(locktest.Long / 2)
	c.await("the renewals are answered", func() bool { return len(outcomes) >= l.leases })
	for range l.leases {
		if c.failed(<-outcomes) {
			failures++
		}
	}
	if failures < l.leases || !c.reported {
		return
	}
	clock.Advance(locktest.Long)
	c.await("the loss is logged", func() bool { return c.log.Count("lease was lost") > 0 })
	if err := l.unlock(c.ctx); errors.Is(err, warlock.ErrLeaseLost) {
		c.checkNames(err.Error())
	} else if l.try != nil {
		c.Fatalf("unlock after the lease ran out: %v", err)
	}
}

// renewsInMovingSlot renews a lease whose keys are on the node that is importing their slot.
func (p aclPair) renewsInMovingSlot(c *aclCase) {
	from, to := c.servers.all[0], c.servers.all[1]
	var slot int64
	for taken := true; taken; {
		c.key = fmt.Sprint(locktest.Prefix, "{", c.servers.keys.Add(1), "}")
		slot = from.Do("CLUSTER", "KEYSLOT", c.key).(int64)
		_, taken = c.servers.slots.LoadOrStore(slot, true)
	}
	c.renews(p.user, func() {
		c.servers.moving.Lock()
		defer c.servers.moving.Unlock()
		if from.Do("CLUSTER", "COUNTKEYSINSLOT", slot) == int64(0) {
			from, to = to, from
		}
		redistest.OpenSlot(c, from, to, c.key)
		redistest.MoveKeys(c, from, to, from.Do("CLUSTER", "GETKEYSINSLOT", slot, 10).([]any)...)
	})
}

// joins shares the lock with a rival of the same kind.
func (c *aclCase) joins(kind aclKind) {
	c.heldByRival(kind)
	l := c.newLock(kind)
	ok, err := l.try(c.ctx)
	if c.failed(err) {
		return
	}
	if !ok {
		c.Fatal("the lock is reported as busy")
	}
	c.failed(l.unlock(c.ctx))
}

// waitsAhead has a waiter retry while another stands behind it in the queue.
func waitsAhead(c *aclCase) {
	c.heldByRival(aclMutex)
	l := c.newLock(aclMutex, warlock.WithClock(c.clock), warlock.WithOwner("user"))
	done := c.queue(c.ctx, l, 1)
	if !c.checkStillWaits(done) {
		return
	}
	c.queue(c.ctx, c.newRival(aclMutex), 1)
	records := make(map[string]bool) // of the user's waiter, which change with each attempt
	c.await("the waiter has retried", func() bool {
		all := c.servers.admins[0].HGetAll(c.ctx, "warlock:{"+c.key+"}:waiters").Val()
		for id, record := range all {
			if len(all) == 2 && strings.HasSuffix(id, "/user") {
				records[record] = true
			}
		}
		return len(done) > 0 || len(records) > 2
	})
	c.checkStillWaits(done)
}

func extendsLease(c *aclCase) {
	m := warlock.NewMutex(c.clients[0], c.key, locktest.Long)
	if !c.failed(m.LockContext(c.ctx)) && !c.failed(m.Lease().Extend(c.ctx, time.Second)) {
		c.failed(m.Lease().Extend(c.ctx, 2*locktest.Long))
	}
}

// readAndAwaited has a rival read, and another wait to write.
func (c *aclCase) readAndAwaited() {
	c.heldByRival(aclReader)
	c.queue(c.ctx, c.newRival(aclMutex), 1)
}

func (c *aclCase) checkReadAndAwaited(s warlock.Status) {
	if s.Mode != warlock.ModeRead || len(s.Holders) != 1 || len(s.Waiting) != 1 {
		c.Fatalf("got %+v, want one reader and one waiter", s)
	}
}

func inspects(c *aclCase) {
	c.readAndAwaited()
	if status, err := warlock.Inspect(c.ctx, c.clients[0], c.key); !c.failed(err) {
		c.checkReadAndAwaited(status)
	}
}

func lists(c *aclCase) {
	c.readAndAwaited()
	for status, err := range warlock.List(c.ctx, c.clients[0], c.key) {
		if !c.failed(err) {
			c.checkReadAndAwaited(status)
		}
		return
	}
	c.Fatal("List finds nothing")
}

// listsOnOneNode checks that List does not pass off one node's locks as those of the cluster.
func listsOnOneNode(c *aclCase) {
	node := redis.NewClient(&redis.Options{
		Addr: c.servers.all[0].Addr, Username: c.user, Password: "secret", ReadTimeout: aclTimeout,
	})
	defer node.Close()
	for _, err := range warlock.List(c.ctx, node, c.key) {
		if !strings.Contains(fmt.Sprint(err), "only a part of the locks") {
			c.failed(err)
		}
		return
	}
	c.Fatal("List reports no error")
}

func extendsAndReleases(c *aclCase) {
	c.heldByRival(aclMutex)
	waiter := c.queue(c.ctx, c.newRival(aclMutex), 1)
	id := c.servers.admins[0].Get(c.ctx, c.key).Val()
	c.failed(warlock.Extend(c.ctx, c.clients[0], c.key, id, 2*locktest.Long))
	if !c.failed(warlock.Release(c.ctx, c.clients[0], c.key, id)) {
		c.awaitRival(waiter)
	}
}
