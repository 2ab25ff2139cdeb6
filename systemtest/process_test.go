package systemtest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestMain runs the tests, or what a test wants a process of its own for.
func TestMain(m *testing.M) {
	if name := os.Getenv(roleVar); name != "" {
		logging.Disable() // go-redis's: clients are broken on purpose
		roles[name]()
		os.Exit(0)
	}
	locktest.Main(m)
}

// Tests that need processes of their own: this test's binary, executed again in
// a role.

const (
	roleVar = "WARLOCK_TEST_ROLE"
	addrVar = "WARLOCK_TEST_ADDR"
	ttlVar  = "WARLOCK_TEST_TTL"
)

var roles = map[string]func(){
	"hold uncounted": func() { hold(locktest.Faces["Mutex"](uncounted{roleClient()}, roleTTL())) },
	"unlock":         func() { roleMutex().Unlock() },
	"unlock twice":   func() { m := roleMutex(); m.Lock(); defer m.Unlock(); defer m.Unlock() },
	"another type":   func() { roleMutex().Lock() },
	"closed client":  closedClientRole,
	"hold many":      holdManyRole,
	"crowd":          crowdRole,
	"insist":         insistRole,
	"visit":          visitRole,
	"read-unlock":    func() { roleRW(roleClient()).RUnlock() },
}

func roleClient() redis.UniversalClient {
	return redis.NewClient(&redis.Options{Addr: os.Getenv(addrVar)})
}

func roleMutex() *warlock.Mutex { return warlock.NewMutex(roleClient(), locktest.Key, roleTTL()) }

func roleTTL() time.Duration {
	ttl, err := time.ParseDuration(os.Getenv(ttlVar))
	if err != nil {
		panic(err)
	}
	return ttl
}

// uncounted is a client whose subscription PUBLISH does not count, as far as
// the library can tell.
type uncounted struct{ redis.UniversalClient }

// holding returns the role that holds a face.
func holding(face string) (role string) { return "hold " + face }

func init() {
	for name, newFace := range locktest.Faces {
		roles[holding(name)] = func() { hold(newFace(roleClient(), roleTTL())) }
	}
}

// hold locks f, says so, and when told to go on says what it finds.
func hold(f locktest.Face) {
	f.Lock()
	sayFound(f.Lease(), f.UnlockContext)
}

// sayFound says that it holds l, and when told to go on says what it finds.
func sayFound(l *warlock.Lease, unlock func(context.Context) error) {
	fmt.Println("held", l.Fence(), l.ID())
	if _, err := fmt.Scanln(); err != nil && err != io.EOF && err.Error() != "unexpected newline" {
		panic(err)
	}
	extended := l.Extend(context.Background(), time.Minute)
	fmt.Println("found",
		errors.Is(extended, warlock.ErrLeaseLost),
		errors.Is(context.Cause(l.Context()), warlock.ErrLeaseLost),
		errors.Is(unlock(context.Background()), warlock.ErrLeaseLost))
}

// many is how many ids, from 0, a child holds beside the one.
const many = 200

// holdManyRole holds many ids, and is asked about one.
func holdManyRole() {
	k := warlock.NewKeyed(roleClient(), locktest.Prefix, roleTTL())
	if err := lockMany(context.Background(), k); err != nil {
		panic(err)
	}
	k.Lock(locktest.ID)
	sayFound(k.Lease(locktest.ID), func(ctx context.Context) error { return k.UnlockContext(ctx, locktest.ID) })
}

// lockMany locks many ids, all at a time, beside the one that children are
// asked about.
func lockMany(ctx context.Context, k *warlock.Keyed) error {
	errs := make([]error, many)
	var group sync.WaitGroup
	for i := range many {
		group.Go(func() { errs[i] = k.LockContext(ctx, fmt.Sprint("many ", i)) })
	}
	group.Wait()
	return errors.Join(errs...)
}

func closedClientRole() {
	client := redis.NewClient(&redis.Options{Addr: os.Getenv(addrVar)})
	if err := client.Close(); err != nil {
		panic(err)
	}
	warlock.NewMutex(client, locktest.Key, time.Second).Lock()
}

// A child is a process in a role.
type child struct {
	t      *testing.T
	cmd    *exec.Cmd
	in     io.Writer
	lines  chan string
	stderr *redistest.Log
	exited chan error
}

func startChild(t *testing.T, s *redistest.Server, role string, ttl time.Duration) *child {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), roleVar+"="+role, addrVar+"="+s.Addr, ttlVar+"="+ttl.String())
	c := &child{t: t, cmd: cmd, lines: make(chan string, 100), stderr: new(redistest.Log), exited: make(chan error, 1)}
	cmd.Stderr = c.stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c.in = in
	go func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			c.lines <- lines.Text()
		}
		c.exited <- cmd.Wait()
	}()
	t.Cleanup(func() { _ = cmd.Process.Kill() }) // it may have ended
	return c
}

// held returns the token and the ID that the child holds.
func (c *child) held() (fence int64, id string) {
	c.t.Helper()
	line := locktest.Wait(c.t, c.lines, "the child holds")
	if _, err := fmt.Sscanf(line, "held %d %s", &fence, &id); err != nil {
		c.t.Fatalf("the child says %q: %v", line, err)
	}
	return fence, id
}

// kill ends the child as a crash does, and returns when it is dead.
func (c *child) kill() {
	c.t.Helper()
	if err := c.cmd.Process.Kill(); err != nil {
		c.t.Fatal(err)
	}
	locktest.Wait(c.t, c.exited, "the child is dead")
}

func (c *child) stop() {
	c.t.Helper()
	redistest.Stop(c.t, c.cmd.Process)
}

func (c *child) goOn() {
	c.t.Helper()
	redistest.GoOn(c.t, c.cmd.Process)
}

// renewedFor waits until the lease on key has been renewed for d, by the
// server's account, and runs check meanwhile.
func renewedFor(t *testing.T, s *redistest.Server, key string, d time.Duration, check func()) {
	t.Helper()
	expires := func() int64 { return s.Do("PEXPIRETIME", key).(int64) }
	first := expires()
	redistest.Eventually(t, func() bool {
		check()
		return expires() >= first+d.Milliseconds()
	}, "the lease on %s is renewed for %v", key, d)
}

// The lock of a process that was killed is free after at most one ttl.
func TestHolderIsKilled(t *testing.T) {
	t.Parallel() // it mostly waits
	for name := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const ttl = locktest.Short
			s := redistest.Start(t)
			c := startChild(t, s, holding(name), ttl)
			fence, _ := c.held()
			m := locktest.NewMutex(s, ttl)
			done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
			renewedFor(t, s, locktest.Key, 2*ttl, func() {
				if m.Lease() != nil {
					t.Fatal("the lock of a living process was taken")
				}
			})
			c.kill()
			dead := locktest.Stopwatch(t)
			if err := locktest.Wait(t, done, "the lock is taken over"); err != nil {
				t.Fatal(err)
			}
			if after := dead(); after > ttl+200*time.Millisecond {
				t.Errorf("taken over %v after the kill, want within the ttl and 200 ms", after)
			}
			if got := m.Lease().Fence(); got <= fence {
				t.Errorf("the token %d is not above %d", got, fence)
			}
		})
	}
}

// So are all that it held.
func TestHolderOfManyIsKilled(t *testing.T) {
	const ttl = 3 * time.Second // so many waiters keep a slow server busy for a second
	s := redistest.Start(t)
	c := startChild(t, s, "hold many", ttl)
	fence, _ := c.held()
	k := locktest.NewKeyed(s, ttl)
	done := locktest.Result(func() error {
		return errors.Join(lockMany(t.Context(), k), k.LockContext(t.Context(), locktest.ID))
	})
	redistest.Eventually(t, func() bool { return k.Len() == many && locktest.Mailboxes(t, s) == 1 }, "all are waited for")
	renewedFor(t, s, locktest.Prefix+"many 0", 2*ttl, func() {
		if k.Lease("many 0") != nil {
			t.Fatalf("the lock of a living process was taken. Its log:\n%s", c.stderr)
		}
	})
	c.kill()
	dead := locktest.Stopwatch(t)
	if err := locktest.Wait(t, done, "the locks are taken over"); err != nil {
		t.Fatal(err)
	}
	if after := dead(); after > ttl+200*time.Millisecond {
		t.Errorf("taken over %v after the kill, want within the ttl and 200 ms", after)
	}
	if got := k.Lease(locktest.ID).Fence(); got <= fence {
		t.Errorf("the token %d is not above %d", got, fence)
	}
	for i := range many {
		k.Unlock(fmt.Sprint("many ", i))
	}
	k.Unlock(locktest.ID)
	locktest.Unused(t, k)
	locktest.OnlyFence(t, s)
}

// A process that was stopped past its ttl finds its lease lost before anything
// that it asks of the library succeeds, and its token is below its successor's.
func TestPromiseTheHolderKnowsAfterItWasStopped(t *testing.T) {
	t.Parallel() // it mostly waits
	held := []string{"hold many"}
	for name := range locktest.Faces {
		held = append(held, holding(name))
	}
	for _, role := range held {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			const ttl = locktest.Short
			s := redistest.Start(t)
			c := startChild(t, s, role, ttl)
			fence, _ := c.held()
			c.stop()
			l := locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
			c.goOn()
			if _, err := fmt.Fprintln(c.in); err != nil {
				t.Fatal(err)
			}
			if got, want := locktest.Wait(t, c.lines, "the child goes on"), "found true true true"; got != want {
				t.Errorf("the child %q, want %q", got, want)
			}
			if l.Fence() <= fence {
				t.Errorf("the successor's token %d is not above %d", l.Fence(), fence)
			}
			if s.Get(locktest.Key) != l.ID() {
				t.Error("the successor lost the lock")
			}
		})
	}
}

// A waiter that was stopped in the queue is granted the lock and lets its grant
// run out: the next holds within a ttl. The stopped one waits on when it wakes
// up.
func TestWaiterIsStopped(t *testing.T) {
	t.Parallel()                // it mostly waits
	const ttl = 2 * time.Second // the child must be in the queue until the next has come
	s := redistest.Start(t)
	holder, next := locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, 3*ttl) // asks each ttl, and its lease outlives what a busy machine does
	locktest.Lock(t, holder)
	c := startChild(t, s, holding("Mutex"), ttl)
	locktest.Queues(t, s, 1)
	redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == 1 }, "the child listens")
	c.stop()
	done := locktest.Result(func() error { return next.LockContext(locktest.Within(t)) })
	locktest.Queues(t, s, 2)
	locktest.Unlock(t, holder)
	released := locktest.Stopwatch(t)
	if err := locktest.Wait(t, done, "the next gets the lock"); err != nil {
		t.Fatal(err)
	}
	if after := released(); after > ttl+200*time.Millisecond {
		t.Errorf("the next got the lock after %v, want within the ttl and 200 ms", after)
	}
	fence := next.Lease().Fence()
	c.goOn()
	locktest.Queues(t, s, 1)
	locktest.Unlock(t, next)
	if got, _ := c.held(); got <= fence {
		t.Errorf("the token %d is not above %d", got, fence)
	}
}

// However many waiters are killed, the next live one holds within one ttl:
// where PUBLISH tells that nobody listens any more, and where it does not.
func TestPromiseTheDeadDoNotHoldUpTheQueue(t *testing.T) {
	const n, ttl = 20, locktest.Short
	for _, role := range []string{holding("Mutex"), "hold uncounted"} {
		t.Run(role, func(t *testing.T) {
			s := redistest.Start(t)
			holder, next := locktest.NewMutex(s, locktest.Long), locktest.NewMutex(s, ttl)
			locktest.Lock(t, holder)
			var children []*child
			for range n {
				children = append(children, startChild(t, s, role, ttl))
			}
			locktest.Queues(t, s, n)
			redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) == n }, "the children listen")
			done := locktest.Result(func() error { return next.LockContext(locktest.Within(t)) })
			locktest.Queues(t, s, n+1)
			for _, c := range children {
				c.kill()
			}
			locktest.Unlock(t, holder)
			released := locktest.Stopwatch(t)
			if err := locktest.Wait(t, done, "the next gets the lock"); err != nil {
				t.Fatal(err)
			}
			if after := released(); after > ttl+200*time.Millisecond {
				t.Errorf("the next got the lock after %v, want within the ttl and 200 ms", after)
			}
			locktest.Unlock(t, next)
			locktest.OnlyFence(t, s)
		})
	}
}

func TestReleaseFromAnotherProcess(t *testing.T) {
	s := redistest.Start(t)
	c := startChild(t, s, holding("Mutex"), time.Minute)
	fence, id := c.held()
	if err := warlock.Extend(t.Context(), s.Client(), locktest.Key, id, time.Hour); err != nil || s.TTL(locktest.Key) < 59*time.Minute {
		t.Errorf("Extend: %v, the key lives for %v", err, s.TTL(locktest.Key))
	}
	if err := warlock.Release(t.Context(), s.Client(), locktest.Key, id); err != nil {
		t.Errorf("Release: %v", err)
	}
	if l := locktest.Lock(t, locktest.NewMutex(s, locktest.Long)); l.Fence() <= fence {
		t.Errorf("the token %d is not above %d", l.Fence(), fence)
	}
	if _, err := fmt.Fprintln(c.in); err != nil {
		t.Fatal(err)
	}
	if got, want := locktest.Wait(t, c.lines, "the child goes on"), "found true true true"; got != want {
		t.Errorf("the child %q, want %q", got, want)
	}
}

// No two processes come to use the same ID.
func TestIDsDifferBetweenProcesses(t *testing.T) {
	s := redistest.Start(t)
	seen := make(map[string]bool)
	for range 2 {
		c := startChild(t, s, holding("Mutex"), time.Minute)
		_, id := c.held() // the first of its process
		if seen[id] {
			t.Errorf("two processes hold by the ID %q", id)
		}
		seen[id] = true
		s.Do("DEL", locktest.Key)
	}
}

func TestMisuseEndsTheProcess(t *testing.T) {
	s := redistest.Start(t)
	for role, says := range map[string]string{
		"unlock":        "unlocked mutex",
		"unlock twice":  "unlocked mutex",
		"another type":  "WRONGTYPE",
		"closed client": "keep the client open",
		"read-unlock":   "not read-locked",
	} {
		s.Do("DEL", locktest.Key)
		if role == "another type" {
			s.Do("RPUSH", locktest.Key, "an element")
		}
		c := startChild(t, s, role, time.Second)
		err := locktest.Wait(t, c.exited, role+" exits")
		if exit := new(exec.ExitError); !errors.As(err, &exit) || exit.ExitCode() != 2 {
			t.Errorf("%s: %v, want exit status 2", role, err)
		}
		locktest.Contains(t, c.stderr.String(), "panic: ", says, "invoice:42")
		if role != "another type" && s.Get(locktest.Key) != "" {
			t.Errorf("%s left the lock taken", role)
		}
		if strings.Contains(c.stderr.String(), "DATA RACE") {
			t.Errorf("%s: %s", role, c.stderr)
		}
	}
}
