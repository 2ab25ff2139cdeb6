package contract_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An aclCase runs scenarios in which a restricted user's lock meets a rival with full
// permissions. A scenario ends at the user's first error, which must name the denied command.
type aclCase struct {
	t             *testing.T
	s             *redistest.Server
	users, admins []redis.UniversalClient // one client for each server
	denied        string                  // in ACL syntax, or "" if no command is denied
	reported      bool                    // an error or a log line has named that command

	// Set for each scenario:
	id, key string
	ctx     context.Context
	log     *redistest.Log // of the user's locks
}

// newACLCase creates the user of operations.md, without the denied command.
func newACLCase(t *testing.T, denied string, servers ...*redistest.Server) *aclCase {
	rows := []string{locktest.ACLList, locktest.ACLReplicas}
	if len(servers) > 1 {
		rows = []string{locktest.ACLQuorum}
	}
	rules := locktest.DocumentedACL(t, aclRoot, rows...)
	rules = slices.DeleteFunc(rules, func(rule string) bool { return rule == "+"+denied })
	needSelectAndSetName := func(o *redis.Options) { o.DB, o.ClientName = 1, "billing" }
	c := &aclCase{t: t, s: servers[0], denied: denied}
	for _, s := range servers {
		s.Do("FLUSHALL")
		s.Do("SCRIPT", "FLUSH")
		s.Link.SetReplicas(1)
		locktest.SetUser(s, rules...)
		c.users = append(c.users, s.Client(needSelectAndSetName, asBilling))
		c.admins = append(c.admins, s.Client(needSelectAndSetName))
	}
	return c
}

// An aclPair is a mode of the user's lock, and a conflicting mode of the rival's.
type aclPair struct {
	name, user, rival string
	opts              []warlock.Option // of both
}

const (
	aclMinHold  = 20 * time.Millisecond
	aclShortTTL = 90 * time.Millisecond // for scenarios that let time pass
)

var aclPairs = []aclPair{
	{"writers", "write", "write", nil},
	{"reader", "read", "write", nil},
	{"batch", "all", "write", nil},
	{"writer", "write", "read", nil},
	{"permits", "permit", "permit", nil},
	{"retained", "write", "write", []warlock.Option{warlock.WithRetention(time.Hour)}},
	{"retained reader", "write", "read", []warlock.Option{warlock.WithRetention(time.Hour)}},
	{"held writer", "write", "write", []warlock.Option{warlock.WithMinHold(aclMinHold)}},
	{"held reader", "read", "write", []warlock.Option{warlock.WithMinHold(aclMinHold)}},
	{"replicas", "write", "write", []warlock.Option{warlock.WithReplicas(1)}},
}

func (c *aclCase) runAll(pairs []aclPair) {
	// Scenarios that let time pass come first, because denied releases would be retried meanwhile.
	c.run("polls", c.polls)
	for _, p := range pairs {
		c.run(p.name+" renews", func() { c.renews(p) })
	}
	for _, p := range pairs {
		c.run(p.name+" gives up", func() { c.givesUp(p) })
		c.run(p.name+" waits", func() { c.waits(p) })
		c.run(p.name+" hands off", func() { c.handsOff(p) })
	}
	c.run("joins", c.joins)
	if len(c.users) == 1 {
		c.run("by key", c.usesCallsByKey)
	}
}

func (c *aclCase) run(name string, scenario func()) {
	ctx, cancel := context.WithTimeout(c.t.Context(), redistest.HangTimeout)
	c.ctx = ctx
	c.id = name + ":"
	c.key = locktest.Prefix + c.id
	c.log = new(redistest.Log)
	scenario()
	cancel()
	c.s.WaitIdle()
	for line := range strings.Lines(c.log.String()) {
		c.checkNames(line)
	}
}

func (c *aclCase) newLock(
	clients []redis.UniversalClient, mode string, ttl time.Duration, opts ...warlock.Option,
) locktest.Locker {
	k := warlock.NewKeyed(clients[0], locktest.Prefix, ttl, opts...)
	if len(clients) > 1 {
		k = warlock.NewQuorumKeyed(clients, locktest.Prefix, ttl, opts...)
	}
	l := locktest.KeyedWriteLocker(k, c.id)
	switch mode {
	case "read":
		l = locktest.KeyedReadLocker(k, c.id)
	case "permit":
		sem := warlock.NewSemaphore(clients[0], c.key, 1, ttl, opts...)
		l.LockContext = sem.Acquire
		l.TryLockContext = sem.TryAcquireContext
		l.UnlockContext = sem.ReleaseContext
	case "all":
		ids := []string{c.id, c.id + "1", c.id + "2", c.id + "3", c.id + "4", c.id + "5"}
		var unlock func()
		l.LockContext = func(ctx context.Context) (err error) {
			unlock, err = k.LockAll(ctx, ids...)
			return err
		}
		l.UnlockContext = func(context.Context) error {
			unlock()
			return nil
		}
	}
	return l
}

// newUser returns the user's lock. Its calls retry a denial, so they have a time limit.
func (c *aclCase) newUser(p aclPair, ttl time.Duration) locktest.Locker {
	opts := append(p.opts, warlock.WithLogger(c.log.Logger()),
		warlock.WithMaxWait(unknownErrorTimeout+time.Second/2))
	return c.newLock(c.users, p.user, ttl, opts...)
}

// newRival returns a lock whose TTL is too long for a scenario to succeed by an expiry.
func (c *aclCase) newRival(p aclPair) locktest.Locker {
	return c.newLock(c.admins, p.rival, locktest.LongTTL, p.opts...)
}

// queue calls LockContext in a goroutine, and waits until that blocks or returns.
func (c *aclCase) queue(ctx context.Context, l locktest.Locker) <-chan error {
	defer c.s.WaitIdle()
	return goCall(ctx, l.LockContext)
}

// renews holds the lock past its TTL. A lost lease must name the denied command.
func (c *aclCase) renews(p aclPair) {
	l := c.newUser(p, aclShortTTL)
	if c.failed(l.LockContext(c.ctx)) {
		return
	}
	time.Sleep(aclShortTTL + aclShortTTL/6)
	c.s.WaitIdle()
	lost := c.log.Count("lease lost while") > 0
	if !lost && len(locktest.Inspect(c.t, c.admins[0], c.key).Holders) == 0 {
		c.fatalf("the lock is free, and no loss is logged")
	}
	if err := l.UnlockContext(deadlineIn(c.t, time.Second)); lost && p.user != "all" {
		mustMatch(c.t, err, warlock.ErrLeaseLost)
		c.checkNames(err.Error())
	} else {
		c.failed(err)
	}
}

// givesUp tries a held lock, and then cancels a wait for it.
func (c *aclCase) givesUp(p aclPair) {
	l := c.newUser(p, locktest.LongTTL)
	mustMatch(c.t, <-c.queue(c.ctx, c.newRival(p)), nil)
	if ok, err := l.TryLockContext(c.ctx); !c.failed(err) && ok {
		c.fatalf("two holders")
	}
	ctx, cancel := context.WithCancel(c.ctx)
	done := c.queue(ctx, l)
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) && !c.failed(err) {
		c.fatalf("two holders")
	}
	c.await("the wait has left the queue", func() bool {
		return len(locktest.Inspect(c.t, c.admins[0], c.key).Waiting) == 0
	})
}

// waits gets the lock from the rival, and releases it while nobody waits.
func (c *aclCase) waits(p aclPair) {
	l, rival := c.newUser(p, locktest.LongTTL), c.newRival(p)
	mustMatch(c.t, <-c.queue(c.ctx, rival), nil)
	done := c.queue(c.ctx, l)
	if len(done) > 0 {
		if !c.failed(<-done) {
			c.fatalf("two holders")
		}
		return
	}
	mustMatch(c.t, rival.UnlockContext(c.ctx), nil)
	err := <-done
	if p.user == "all" && errors.Is(err, warlock.ErrNotAcquired) { // its own IDs are in the way
		c.await("the log says why", func() bool { return c.log.Count("op=rollback") > 0 })
		return
	}
	if !c.failed(err) && !c.failed(l.UnlockContext(deadlineIn(c.t, time.Second))) {
		c.awaitRival(c.queue(c.ctx, rival))
	}
}

// handsOff passes the lock to the waiting rival.
func (c *aclCase) handsOff(p aclPair) {
	l := c.newUser(p, locktest.LongTTL)
	if c.failed(<-c.queue(c.ctx, l)) {
		c.await("the call has left no holder", func() bool {
			return len(locktest.Inspect(c.t, c.admins[0], c.key).Holders) == 0
		})
		return
	}
	rival := c.queue(c.ctx, c.newRival(p))
	if len(rival) > 0 {
		c.fatalf("the rival did not wait: %v", <-rival)
	}
	if !c.failed(l.UnlockContext(deadlineIn(c.t, time.Second))) {
		c.awaitRival(rival)
	}
}

// polls makes a waiter poll while another is queued behind it.
func (c *aclCase) polls() {
	mustMatch(c.t, <-c.queue(c.ctx, c.newRival(aclPairs[0])), nil)
	done := c.queue(c.ctx, c.newUser(aclPairs[0], aclShortTTL))
	c.queue(c.ctx, c.newRival(aclPairs[0]))
	time.Sleep(aclShortTTL)
	if len(done) > 0 && !c.failed(<-done) {
		c.fatalf("two holders")
	}
}

// joins shares the lock with a reader, and changes the lease's TTL.
func (c *aclCase) joins() {
	p := aclPair{user: "read", rival: "read"}
	mustMatch(c.t, <-c.queue(c.ctx, c.newRival(p)), nil)
	l := c.newUser(p, locktest.LongTTL)
	if !c.failed(l.LockContext(c.ctx)) && !c.failed(l.Lease().Extend(c.ctx, time.Hour)) {
		c.failed(l.UnlockContext(deadlineIn(c.t, time.Second)))
	}
}

// usesCallsByKey inspects, extends and releases a rival's lock, for which another rival waits.
func (c *aclCase) usesCallsByKey() {
	holder := c.newRival(aclPair{rival: "read"})
	mustMatch(c.t, <-c.queue(c.ctx, holder), nil)
	waiter := c.queue(c.ctx, c.newRival(aclPair{rival: "write"}))
	check := func(s warlock.Status, err error) {
		if !c.failed(err) && (len(s.Holders) != 1 || len(s.Waiting) != 1) {
			c.fatalf("got %+v, want one reader and one waiter", s)
		}
	}
	check(warlock.Inspect(c.ctx, c.users[0], c.key))
	for status, err := range warlock.List(c.ctx, c.users[0], c.key) {
		check(status, err)
	}
	id := holder.Lease().ID()
	c.failed(warlock.Extend(c.ctx, c.users[0], c.key, id, 2*locktest.LongTTL))
	if !c.failed(warlock.Release(c.ctx, c.users[0], c.key, id)) {
		c.awaitRival(waiter)
	}
}

func (c *aclCase) awaitRival(done <-chan error) {
	c.await("the rival has the lock", func() bool { return len(done) > 0 && <-done == nil })
}

// await fails the test unless cond holds after a waiter's next poll, or the log says why not.
func (c *aclCase) await(what string, cond func() bool) {
	c.t.Helper()
	redistest.Within(c.t, 4*time.Second+aclMinHold, func() bool {
		return c.log.Count("attempt failed")+c.log.Count("release failed") > 0 || cond()
	}, "%s without %q: %s", c.id, c.denied, what)
}

// failed reports whether err is not nil. It must name the denied command, and no other cause.
func (c *aclCase) failed(err error) bool {
	c.t.Helper()
	if err == nil {
		return false
	}
	c.checkNames(err.Error())
	mustNotMatch(c.t, err,
		warlock.ErrNotAcquired, warlock.ErrNotHeld, warlock.ErrLeaseLost, warlock.ErrNotDurable)
	if !strings.Contains(err.Error(), "accepted before") { // it was not retried
		mustNotMatch(c.t, err, warlock.ErrUnavailable, context.DeadlineExceeded)
	}
	return true
}

// aclBlamed matches the phrases with which a message names a denied command.
var aclBlamed = regexp.MustCompile(
	`run the '(\w+)|\(command ([A-Z]+)\)|allow the user ([A-Z]+)|([A-Z]+) in a script`)

// checkNames fails the test unless text blames the denied command, and no other.
func (c *aclCase) checkNames(text string) {
	c.t.Helper()
	want, _, _ := strings.Cut(c.denied, "|")
	matches := aclBlamed.FindAllStringSubmatch(text, -1)
	if len(matches) == 0 {
		c.fatalf("names no command: %s", text)
	}
	for _, match := range matches {
		if got := strings.Join(match[1:], ""); !strings.EqualFold(got, want) {
			c.fatalf("blames %s: %s", got, text)
		}
	}
	c.reported = true
}

func (c *aclCase) fatalf(format string, args ...any) {
	c.t.Helper()
	c.t.Fatalf("%s without %q: %s", c.id, c.denied, fmt.Sprintf(format, args...))
}
