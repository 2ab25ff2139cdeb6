package contract_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
)

// An aclScenario runs the restricted user's lock against a rival with full
// permissions. It ends at the user's first error.
type aclScenario struct {
	name string
	run  func(*aclCase)
}

type aclLock struct {
	lock, unlock func(context.Context) error
	try          func(context.Context) (bool, error) // nil for LockAll
}

// aclParams holds constructor arguments. Several clients select a quorum.
type aclParams struct {
	clients []redis.UniversalClient
	key     string
	ttl     time.Duration
}

func (s aclParams) keyed(opts []warlock.Option) (k *warlock.Keyed, id string) {
	id = strings.TrimPrefix(s.key, locktest.Prefix)
	if len(s.clients) > 1 {
		return warlock.NewQuorumKeyed(s.clients, locktest.Prefix, s.ttl, opts...), id
	}
	return warlock.NewKeyed(s.clients[0], locktest.Prefix, s.ttl, opts...), id
}

type aclKind func(aclParams, ...warlock.Option) aclLock

func aclLockOf(f locktest.Locker) aclLock {
	return aclLock{f.LockContext, f.UnlockContext, f.TryLockContext}
}

func aclMutex(s aclParams, opts ...warlock.Option) aclLock {
	if len(s.clients) > 1 {
		return aclLockOf(locktest.WriteLocker(warlock.NewQuorumMutex(s.clients, s.key, s.ttl, opts...)))
	}
	return aclLockOf(locktest.WriteLocker(warlock.NewMutex(s.clients[0], s.key, s.ttl, opts...)))
}

func aclWriter(s aclParams, opts ...warlock.Option) aclLock {
	return aclLockOf(locktest.KeyedWriteLocker(s.keyed(opts)))
}

func aclReader(s aclParams, opts ...warlock.Option) aclLock {
	return aclLockOf(locktest.KeyedReadLocker(s.keyed(opts)))
}

func aclSemaphore(limit int) aclKind {
	return func(s aclParams, opts ...warlock.Option) aclLock {
		sem := warlock.NewSemaphore(s.clients[0], s.key, limit, s.ttl, opts...)
		return aclLock{sem.Acquire, sem.ReleaseContext, sem.TryAcquireContext}
	}
}

// aclLockAll locks the key and enough other IDs for the requests to be batched.
func aclLockAll(s aclParams, opts ...warlock.Option) aclLock {
	k, id := s.keyed(opts)
	ids := []string{id}
	for n := range 7 {
		ids = append(ids, fmt.Sprint(id, n))
	}
	var unlockAll func()
	lock := func(ctx context.Context) (err error) {
		unlockAll, err = k.LockAll(ctx, ids...)
		return err
	}
	return aclLock{lock, func(context.Context) error { unlockAll(); return nil }, nil}
}

func aclWith(kind aclKind, more warlock.Option) aclKind {
	return func(s aclParams, opts ...warlock.Option) aclLock { return kind(s, append(opts, more)...) }
}

// An aclPair is the user's lock kind and a rival kind that conflicts with it.
type aclPair struct {
	name        string
	user, rival aclKind
	only        []string // scenarios that distinguish this pair, or nil for all
}

var (
	aclRetention = warlock.WithRetention(locktest.LongTTL)
	aclRetaining = aclWith(aclMutex, aclRetention)
	aclMinHold   = warlock.WithMinHold(20 * time.Millisecond)
	aclReplicas  = warlock.WithReplicas(1)
)

var aclPairs = []aclPair{
	{"Mutex", aclMutex, aclMutex, nil},
	{"reader", aclReader, aclMutex, nil},
	{"LockAll", aclLockAll, aclMutex, []string{"renews", "locks", "waits", "gives up"}},
	{"Semaphore", aclSemaphore(1), aclSemaphore(1), nil},
	{"writer", aclWriter, aclReader, []string{"hands off", "is refused", "waits"}},
	{"WithRetention", aclRetaining, aclRetaining, []string{"locks", "is refused", "waits"}},
	{"among retained", aclWriter, aclWith(aclReader, aclRetention), []string{"is refused"}},
	{"WithMinHold", aclWith(aclMutex, aclMinHold), aclMutex, []string{"hands off", "locks"}},
	{"reader WithMinHold", aclWith(aclReader, aclMinHold), aclMutex, []string{"locks"}},
	{"WithReplicas", aclWith(aclMutex, aclReplicas), aclMutex, []string{"renews", "waits"}},
	{"LockAll WithReplicas", aclWith(aclLockAll, aclReplicas), aclMutex, []string{"locks"}},
}

// aclAllPairs returns aclPairs with every scenario enabled.
func aclAllPairs() (pairs []aclPair) {
	for _, p := range aclPairs {
		pairs = append(pairs, aclPair{p.name, p.user, p.rival, nil})
	}
	return pairs
}

// aclScenariosOf returns the scenarios for pairs. Renewals come first because they
// advance time, during which other scenarios' denied releases would be retried.
func aclScenariosOf(pairs ...aclPair) (all []aclScenario) {
	for _, s := range []struct {
		name string
		run  func(aclPair, *aclCase)
	}{
		{"renews", aclPair.renews}, {"is refused", aclPair.refused}, {"hands off", aclPair.handsOff},
		{"locks", aclPair.locksAndUnlocks}, {"waits", aclPair.waits}, {"gives up", aclPair.givesUp},
	} {
		for _, p := range pairs {
			if p.only == nil || slices.Contains(p.only, s.name) {
				all = append(all, aclScenario{p.name + " " + s.name, func(c *aclCase) { s.run(p, c) }})
			}
		}
	}
	return all
}

var aclByKey = []aclScenario{
	{"Inspect", (*aclCase).inspects},
	{"List", (*aclCase).lists},
	{"Extend and Release", (*aclCase).extendsAndReleases},
}

var aclOthers = []aclScenario{
	{"reader joins", func(c *aclCase) { c.joins(aclReader) }},
	{"Semaphore joins", func(c *aclCase) { c.joins(aclSemaphore(2)) }},
	{"Mutex waits ahead of another", (*aclCase).waitsAhead},
	{"Lease.Extend", (*aclCase).extendsLease},
}

// aclShortTTL is for scenarios that advance time. The others use a long TTL so
// that they cannot succeed merely because a key expired.
const aclShortTTL = 90 * time.Millisecond

// newLock returns a lock that runs as the restricted user. Its calls may retry a denial for as
// long as they are allowed, so they end before the scenario does.
func (c *aclCase) newLock(kind aclKind, ttl time.Duration) aclLock {
	l := kind(aclParams{c.clients, c.key, ttl}, warlock.WithLogger(c.log.Logger()),
		warlock.WithMaxWait(unknownErrorTimeout+time.Second/2))
	unlock := l.unlock
	l.unlock = func(context.Context) error { return unlock(deadlineIn(c.t, time.Second)) }
	return l
}

// newRival returns a lock that runs with full permissions.
func (c *aclCase) newRival(kind aclKind) aclLock {
	return kind(aclParams{c.admins, c.key, locktest.LongTTL})
}

func (c *aclCase) heldByRival(kind aclKind) aclLock {
	rival := c.newRival(kind)
	c.must(rival.lock(c.ctx))
	c.servers[0].WaitIdle()
	return rival
}

// queue calls l.lock in a goroutine and waits until it blocks or returns.
func (c *aclCase) queue(ctx context.Context, l aclLock) <-chan error {
	done := locktest.Go(func() error { return l.lock(ctx) })
	c.servers[0].WaitIdle()
	return done
}

// checkStillWaits fails the test if a waiter acquired a lock that is held. It
// returns false if the waiter returned an error.
func (c *aclCase) checkStillWaits(done <-chan error) bool {
	if len(done) > 0 && !c.failed(<-done) {
		c.fatalf("two holders")
	}
	return !c.reported
}

// awaitRival waits for a rival to get a lock that should be free.
func (c *aclCase) awaitRival(rival <-chan error) {
	if strings.Contains(c.name, "WithMinHold") {
		time.Sleep(21 * time.Millisecond) // a key expires 1 ms after its TTL
	}
	c.await("the rival has the lock, or the log says why not", func() bool {
		return len(rival) > 0 || c.log.Count("attempt failed")+c.log.Count("release failed") > 0
	})
	if len(rival) > 0 {
		c.must(<-rival)
	}
}

func (p aclPair) refused(c *aclCase) {
	l := c.newLock(p.user, locktest.LongTTL)
	if l.try == nil {
		return
	}
	c.heldByRival(p.rival)
	if ok, err := l.try(c.ctx); !c.failed(err) && ok {
		c.fatalf("two holders")
	}
}

func (p aclPair) locksAndUnlocks(c *aclCase) {
	l, rival := c.newLock(p.user, locktest.LongTTL), c.newRival(p.rival)
	if c.failed(l.lock(c.ctx)) {
		c.awaitCleanup(func(s warlock.Status) bool { return len(s.Holders) == 0 })
		return
	}
	c.servers[0].WaitIdle()
	ok, err := rival.try(c.ctx)
	c.must(err)
	if ok {
		c.fatalf("two holders")
	}
	if !c.failed(l.unlock(c.ctx)) {
		c.awaitRival(locktest.Go(func() error { return rival.lock(c.ctx) }))
	}
}

func (p aclPair) handsOff(c *aclCase) {
	l := c.newLock(p.user, locktest.LongTTL)
	if c.failed(l.lock(c.ctx)) {
		return
	}
	c.servers[0].WaitIdle()
	rival := c.queue(c.ctx, c.newRival(p.rival))
	if len(rival) > 0 {
		c.fatalf("the rival did not wait: %v", <-rival)
	}
	if !c.failed(l.unlock(c.ctx)) {
		c.awaitRival(rival)
	}
}

func (p aclPair) waits(c *aclCase) {
	l, rival := c.newLock(p.user, locktest.LongTTL), c.heldByRival(p.rival)
	done := c.queue(c.ctx, l)
	if !c.checkStillWaits(done) {
		return
	}
	c.must(rival.unlock(c.ctx))
	c.await("the waiter returns", func() bool { return len(done) > 0 })
	err := <-done
	if l.try == nil && errors.Is(err, warlock.ErrNotAcquired) { // LockAll has waited for a rollback
		c.await("the log says why", func() bool { return c.log.Count("op=rollback") > 0 })
	} else if !c.failed(err) {
		c.failed(l.unlock(c.ctx))
	}
}

func (p aclPair) givesUp(c *aclCase) {
	c.heldByRival(p.rival)
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	done := c.queue(ctx, c.newLock(p.user, locktest.LongTTL))
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) && !c.failed(err) {
		c.fatalf("two holders")
	}
	c.awaitCleanup(func(s warlock.Status) bool { return len(s.Waiting) == 0 })
}

// awaitCleanup waits until a failed call has left nothing in Redis. Leftovers
// would make rivals find the lock busy although nobody holds it.
func (c *aclCase) awaitCleanup(clean func(warlock.Status) bool) {
	c.await("the call has left nothing in Redis, or the log says why", func() bool {
		return c.log.Count("op=cleanup") > 0 || c.everywhere(clean)
	})
}

// renews holds the lock past its TTL. A lost lease must name the denied command.
func (p aclPair) renews(c *aclCase) {
	l := c.newLock(p.user, aclShortTTL)
	if c.failed(l.lock(c.ctx)) {
		return
	}
	time.Sleep(aclShortTTL + aclShortTTL/6)
	c.servers[0].WaitIdle()
	held := c.everywhere(func(s warlock.Status) bool { return len(s.Holders) > 0 })
	lost := c.log.Count("lease lost while") > 0
	if !held && !lost {
		c.fatalf("the lock is free, and no loss is logged")
	}
	switch err := l.unlock(c.ctx); {
	case !lost:
		c.failed(err)
	case errors.Is(err, warlock.ErrLeaseLost):
		c.checkNames(err.Error())
	case l.try != nil: // LockAll's unlock returns no error; it only logs
		c.fatalf("unlock after the lease ran out: %v", err)
	}
}

// joins shares the lock with a rival of the same kind.
func (c *aclCase) joins(kind aclKind) {
	c.heldByRival(kind)
	l := c.newLock(kind, locktest.LongTTL)
	ok, err := l.try(c.ctx)
	if c.failed(err) {
		return
	}
	if !ok {
		c.fatalf("the lock is reported as busy")
	}
	c.failed(l.unlock(c.ctx))
}

// waitsAhead makes a waiter poll while another is queued behind it.
func (c *aclCase) waitsAhead() {
	c.heldByRival(aclMutex)
	done := c.queue(c.ctx, c.newLock(aclMutex, aclShortTTL))
	if !c.checkStillWaits(done) {
		return
	}
	c.queue(c.ctx, c.newRival(aclMutex))
	time.Sleep(aclShortTTL * 2 / 3) // it polls twice
	c.servers[0].WaitIdle()
	c.checkStillWaits(done)
}

func (c *aclCase) extendsLease() {
	m := warlock.NewMutex(c.clients[0], c.key, locktest.LongTTL)
	if !c.failed(m.LockContext(c.ctx)) && !c.failed(m.Lease().Extend(c.ctx, time.Second)) {
		c.failed(m.Lease().Extend(c.ctx, 2*locktest.LongTTL))
	}
}

// readerAndWaiter sets up one rival that reads and one that waits to write.
func (c *aclCase) readerAndWaiter() {
	c.heldByRival(aclReader)
	c.queue(c.ctx, c.newRival(aclMutex))
}

func (c *aclCase) checkReaderAndWaiter(s warlock.Status) {
	if s.Mode != warlock.ModeRead || len(s.Holders) != 1 || len(s.Waiting) != 1 {
		c.fatalf("got %+v, want one reader and one waiter", s)
	}
}

func (c *aclCase) inspects() {
	c.readerAndWaiter()
	if status, err := warlock.Inspect(c.ctx, c.clients[0], c.key); !c.failed(err) {
		c.checkReaderAndWaiter(status)
	}
}

func (c *aclCase) lists() {
	c.readerAndWaiter()
	for status, err := range warlock.List(c.ctx, c.clients[0], c.key) {
		if !c.failed(err) {
			c.checkReaderAndWaiter(status)
		}
		return
	}
	c.fatalf("List finds nothing")
}

func (c *aclCase) extendsAndReleases() {
	c.heldByRival(aclMutex)
	waiter := c.queue(c.ctx, c.newRival(aclMutex))
	id := c.admins[0].Get(c.ctx, c.key).Val()
	c.failed(warlock.Extend(c.ctx, c.clients[0], c.key, id, 2*locktest.LongTTL))
	if !c.failed(warlock.Release(c.ctx, c.clients[0], c.key, id)) {
		c.awaitRival(waiter)
	}
}
