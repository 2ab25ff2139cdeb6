package contract_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Upper bounds for a call's first and second retry delays. A waiter uses up the
// first while its subscription starts.
const replicaRetry, confirmRetry = 4 * time.Millisecond, 8 * time.Millisecond

// A denied or unknown WAIT command is a permanent error, so Lock panics.
func TestWaitIsRefused(t *testing.T) {
	for text, c := range map[string]struct {
		rule string
		args []string
	}{
		"NOPERM":          {"-wait", nil},
		"unknown command": {"+@all", []string{"--rename-command", "WAIT", ""}},
	} {
		t.Run(text, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				s.Do("ACL", "SETUSER", locktest.User, "on", ">"+locktest.Password,
					"~*", "&*", "+@all", c.rule)
				f := locktest.Lockers["Mutex"](s.Client(asBilling), locktest.LongTTL, oneReplica)
				lock := func(context.Context) error { return errors.New(locktest.PanicText(f.Lock)) }
				for _, call := range []func(context.Context) error{f.LockContext, tryLockError(t, f), lock} {
					done := locktest.Go(func() error { return call(t.Context()) })
					err := locktest.Wait(t, done, "the call fails")
					if errors.Is(err, warlock.ErrUnavailable) {
						t.Errorf("got %v, want a permanent error", err)
					}
					locktest.Contains(t, fmt.Sprint(err), "warlock: ", `"invoice:42"`, text, "WithReplicas")
					locktest.AssertOnlyFences(t, s)
				}
			}, c.args...)
		})
	}
}

// A master that is demoted during a WAIT replies UNBLOCKED. The call retries.
func TestMasterIsDemotedWhileItWaits(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(1)
		client := s.Client(locktest.NoRetries)
		locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
		var waits atomic.Int64
		onWait(client, func(wait redis.Cmder) {
			if waits.Add(1) == 1 {
				wait.SetErr(serverError("UNBLOCKED force unblock from blocking operation, " +
					"instance state changed (master -> replica?)"))
			}
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, oneReplica)
		locktest.Begin(t, m.LockContext).SucceedsAfter(0, replicaRetry)
		if n := waits.Load(); n != 2 {
			t.Errorf("%d WAITs, want 2", n)
		}
		locktest.Unlock(t, m)
	})
}

// A connection that breaks during a WAIT proves nothing about replicas, so the call retries.
func TestConnectionBreaksDuringWait(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetReplicas(0)
		client := s.Client(locktest.NoRetries)
		locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL))
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, oneReplica)
		call := locktest.Begin(t, m.LockContext)
		s.Link.Down()
		s.Link.Up()
		time.Sleep(replicaWait / 2)
		call.Blocked()
		s.Link.SetReplicas(1)
		call.Succeeds()
		locktest.Unlock(t, m)
	})
}

// If the context ends during a WAIT, the call returns after allowing 100 ms for
// cleanup. The lock is free once the WAIT ends.
func TestContextEndsWhileReplicasAreWaitedFor(t *testing.T) {
	eachReplicatedLocker(t, func(t *testing.T, s *redistest.Server, f locktest.Locker) {
		s.Link.SetReplicas(0)
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Go(func() error { return f.LockContext(ctx) })
		redistest.Eventually(t, func() bool { return s.Get(locktest.Key) != "" }, "it is granted")
		cancel()
		err := locktest.WaitExactly(t, 100*time.Millisecond, done, "LockContext returns")
		if !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrNotDurable) {
			t.Errorf("LockContext: %v", err)
		}
		time.Sleep(replicaWait - 100*time.Millisecond)
		locktest.AssertOnlyFences(t, s)
	})
}

// handOffWithFault runs wait behind a holder, then hands it the lock. The
// request that confirms the grant calls fault and fails without being sent.
func handOffWithFault(t *testing.T, s *redistest.Server, client *redis.Client, wait, fault func()) {
	t.Helper()
	s.Link.SetReplicas(1)
	var armed atomic.Bool
	client.AddHook(redistest.Hook{
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if !redistest.IsScript(cmds[0]) || !armed.Swap(false) {
				return next(ctx, cmds)
			}
			fault()
			for _, cmd := range cmds {
				cmd.SetErr(io.EOF)
			}
			return io.EOF
		},
	})
	holder := locktest.NewMutex(s, locktest.LongTTL)
	holder.Lock()
	go wait()
	time.Sleep(time.Second) // the waiter has stopped polling
	armed.Store(true)
	holder.Unlock()
	redistest.Eventually(t, func() bool { return !armed.Load() }, "the waiter confirms its grant")
}

func TestFailedGrantConfirmationIsRetried(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, rec, done := s.Client(locktest.NoRetries), new(locktest.Recorder), make(chan error, 1)
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, oneReplica,
			warlock.WithObserver(rec))
		handOffWithFault(t, s, client, func() { done <- m.LockContext(t.Context()) }, func() {})
		if err := locktest.WaitWithin(t, confirmRetry, done, "LockContext returns"); err != nil {
			t.Fatal(err)
		}
		m.Unlock()
		rec.Want(t, "waiting, acquired by queued, released")
		locktest.AssertOnlyFences(t, s)
	})
}

// If a hook calls runtime.Goexit while a grant is being confirmed, the lock ends up free.
func TestGoroutineEndsWhileAGrantIsConfirmed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, ended := s.Client(locktest.NoRetries), make(chan struct{})
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, oneReplica)
		handOffWithFault(t, s, client, func() {
			defer close(ended)
			_ = m.Do(context.Background(), func(context.Context) error { return nil })
		}, runtime.Goexit)
		locktest.WaitWithin(t, confirmRetry, ended, "the call ends")
		locktest.AssertOnlyFences(t, s)
		if ok, err := m.TryLockContext(t.Context()); !ok {
			t.Fatalf("TryLockContext: %v", err)
		}
		m.Unlock()
	})
}

func TestReplicasWithClosedClientFailAtOnce(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		for name, newLocker := range locktest.Lockers {
			client := s.Client()
			f := newLocker(client, locktest.LongTTL, oneReplica)
			if err := client.Close(); err != nil {
				t.Fatal(err)
			}
			for _, call := range []func(context.Context) error{f.LockContext, tryLockError(t, f)} {
				done := locktest.Go(func() error { return call(t.Context()) })
				err := locktest.Wait(t, done, "the call fails")
				if !errors.Is(err, redis.ErrClosed) || errors.Is(err, warlock.ErrNotDurable) {
					t.Errorf("%s: %v, want ErrClosed", name, err)
				}
			}
			if locktest.PanicText(f.Lock) == "" {
				t.Errorf("%s: Lock did not panic", name)
			}
		}
	})
}
