package quorum_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests use a quorum through the public API, in virtual time.

func TestMain(m *testing.M) {
	logging.Disable() // clients are broken on purpose
	slog.SetDefault(slog.New(slog.DiscardHandler))
	m.Run()
}

const (
	key   = locktest.Key
	fence = "warlock:{" + key + "}:fence"
	ttl   = 9 * time.Second
	ms    = time.Millisecond

	repairDelay    = 4 * ms  // from a "not held" reply to the repair
	bootstrapDelay = 63 * ms // wait for another client to write a missing epoch
)

type servers []*redistest.Server

// inBubble runs test with three servers.
func inBubble(t *testing.T, test func(t *testing.T, s servers)) {
	t.Helper()
	redistest.Bubble(t, func(t *testing.T) { test(t, servers{}.grow(t, 3)) })
}

// onRedis is inBubble for a test that needs real servers.
func onRedis(t *testing.T, test func(t *testing.T, s servers), args ...string) {
	t.Helper()
	redistest.OnRedis(t, func(t *testing.T, first *redistest.Server) {
		test(t, servers{first}.grow(t, 3, args...))
	}, args...)
}

// grow starts servers until there are n, and waits until they are old enough to vote.
func (s servers) grow(t *testing.T, n int, args ...string) servers {
	for len(s) < n {
		s = append(s, redistest.StartInBubble(t, args...))
	}
	time.Sleep(time.Hour)
	return s
}

// holder returns the value of the lock on a server, once all goroutines are blocked.
func (s servers) holder(server int) string {
	synctest.Wait()
	return s[server].Get(key)
}

// wantHolder fails the test unless the lock has that value on all servers.
func (s servers) wantHolder(t *testing.T, want string) {
	t.Helper()
	for i := range s {
		if got := s.holder(i); got != want {
			t.Errorf("server %d has %q, want %q", i, got, want)
		}
	}
}

// wantWaiters fails the test unless n IDs wait on each server.
func (s servers) wantWaiters(t *testing.T, n int) {
	t.Helper()
	for _, server := range s {
		locktest.WaitQueued(t, server, n)
	}
}

// wantOnlyFences fails the test unless all keys are fences or epochs, and expire.
func (s servers) wantOnlyFences(t *testing.T) {
	t.Helper()
	synctest.Wait()
	for i, server := range s {
		for _, k := range server.Keys() {
			if !strings.HasSuffix(k, ":fence") && k != protocol.EpochKey || server.TTL(k) <= 0 {
				t.Errorf("server %d still has %s, for %v", i, k, server.TTL(k))
			}
		}
	}
}

// A process has its own client and network link for each server.
type process struct {
	clients  []redis.UniversalClient
	links    []*redistest.Link
	requests atomic.Int64 // scripts sent, not counting probes
}

func (s servers) process(change ...func(*redis.Options)) *process {
	p := new(process)
	count := redistest.BeforeScript(func(cmd redis.Cmder) {
		if cmd.Name() == "evalsha" && !redistest.IsProbe(cmd) { // an EVAL repeats an EVALSHA
			p.requests.Add(1)
		}
	})
	for _, server := range s {
		link := new(redistest.Link)
		client := link.Client(server, change...)
		client.AddHook(count)
		p.clients, p.links = append(p.clients, client), append(p.links, link)
	}
	return p
}

// failFast disables the retries of go-redis, which have random delays.
func failFast(o *redis.Options) { o.MaxRetries, o.DialerRetries = -1, 1 }

// mutex returns a Mutex that treats the servers as persistent.
func (p *process) mutex(opts ...warlock.Option) *warlock.Mutex {
	return p.guardedMutex(append(opts, warlock.QuorumPersistent())...)
}

// guardedMutex returns a Mutex that checks the servers' epochs.
func (p *process) guardedMutex(opts ...warlock.Option) *warlock.Mutex {
	return warlock.NewQuorumMutex(p.clients, key, ttl, opts...)
}

// keyed returns a Keyed in which locktest.ID has the same key as the mutex.
func (p *process) keyed() *warlock.Keyed {
	return warlock.NewQuorumKeyed(p.clients, locktest.Prefix, ttl, warlock.QuorumPersistent())
}

// reader returns the read side of the lock.
func (p *process) reader() locktest.Locker {
	return locktest.KeyedReadLocker(p.keyed(), locktest.ID)
}

// intercept calls f before each single command to a server. If f returns false, the
// command fails as on a broken connection, and is not sent.
func (p *process) intercept(server int, f func(cmd redis.Cmder) (send bool)) {
	p.clients[server].AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if !f(cmd) {
				cmd.SetErr(io.EOF)
				return io.EOF
			}
			return next(ctx, cmd)
		},
	})
}

// lock locks m and lets the remaining requests finish, as Lock only waits for a
// majority.
func lock(t *testing.T, m *warlock.Mutex) *warlock.Lease {
	t.Helper()
	defer synctest.Wait()
	return locktest.Lock(t, m)
}

// warmUp locks and unlocks m, which opens the connections and loads the
// scripts. It then waits a second so that no request is in flight.
func warmUp(t *testing.T, m *warlock.Mutex) {
	t.Helper()
	lock(t, m)
	locktest.Unlock(t, m)
	time.Sleep(time.Second)
}

// takes fails the test unless f succeeds after exactly d.
func takes(t *testing.T, d time.Duration, what string, f func(context.Context) error) {
	t.Helper()
	wantAfter(t, d, what, start(t, f))
}

// start runs f in a goroutine.
func start(t *testing.T, f func(context.Context) error) <-chan error {
	return locktest.Go(func() error { return f(t.Context()) })
}

// wantAfter fails the test unless result yields nil after exactly d.
func wantAfter(t *testing.T, d time.Duration, what string, result <-chan error) {
	t.Helper()
	if err := locktest.WaitExactly(t, d, result, what); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// refused turns a TryLockContext into a function that succeeds if the lock is taken.
func refused(try func(context.Context) (bool, error)) func(context.Context) error {
	return func(ctx context.Context) error {
		ok, err := try(ctx)
		if ok {
			return errors.New("it got a lock that is held")
		}
		return err
	}
}

// setRTT sets the round-trip time to each server in order, or to all if given only one.
func (p *process) setRTT(trips ...time.Duration) {
	for i, link := range p.links {
		link.SetDelay(trips[i%len(trips)] / 2)
	}
}

// distantProcess returns a process whose round trips take 20 ms.
func (s servers) distantProcess() *process {
	p := s.process()
	p.setRTT(20 * ms)
	return p
}

// contender returns a process that has just waited for another lock, so its
// subscribers are active and every server can hand a lock to it after its first
// request. It has spare connections, so no request is delayed by a handshake.
func (s servers) contender(t *testing.T) (*process, *warlock.Mutex) {
	p := s.process(failFast)
	other := warlock.NewQuorumMutex(p.clients, "other", ttl, warlock.QuorumPersistent())
	lock(t, other)
	ctx, cancel := context.WithTimeout(t.Context(), ms)
	defer cancel()
	second := warlock.NewQuorumMutex(p.clients, "other", ttl, warlock.QuorumPersistent())
	if second.LockContext(ctx) == nil {
		t.Fatal("two hold the lock")
	}
	other.Unlock()
	synctest.Wait()
	for _, client := range p.clients {
		for range 3 {
			conn := client.(*redis.Client).Conn()
			defer conn.Close()
			conn.Ping(t.Context())
		}
	}
	return p, p.mutex()
}

// delay delays the matching commands to a server by d.
func (p *process) delay(server int, matches func(redis.Cmder) bool, d time.Duration) {
	p.intercept(server, func(cmd redis.Cmder) bool {
		if matches(cmd) {
			time.Sleep(d)
		}
		return true
	})
}

func anyCommand(redis.Cmder) bool { return true }

// takesAtMost fails the test unless f succeeds within limit.
func takesAtMost(t *testing.T, limit time.Duration, what string, f func(context.Context) error) {
	t.Helper()
	if err := locktest.WaitWithin(t, limit, start(t, f), what); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// granted turns a TryLockContext into a function that succeeds if it gets the lock.
func granted(try func(context.Context) (bool, error)) func(context.Context) error {
	return func(ctx context.Context) error {
		ok, err := try(ctx)
		if !ok && err == nil {
			return errors.New("the lock is busy")
		}
		return err
	}
}

// cancelAfter returns a context without a deadline that is canceled after d.
func cancelAfter(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}
