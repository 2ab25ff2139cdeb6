package contract_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of what a caller, and a log, learn of a Redis in trouble, and
// of a lock that is taken.

// down returns a client whose connections are refused.
func down(_ *testing.T, s *redistest.Server) redis.UniversalClient {
	return s.Client(func(o *redis.Options) {
		o.Dialer = func(_ context.Context, network, _ string) (net.Conn, error) {
			return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
		}
	})
}

// A lock that is taken and a Redis that is down read differently, however the
// wait ends.
func TestTakenAndDownAreToldApart(t *testing.T) {
	const short = 2 * time.Second
	taken := func(t *testing.T, s *redistest.Server) redis.UniversalClient {
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
		return s.Client()
	}
	ends := func(opts ...warlock.Option) func(client redis.UniversalClient) error {
		return func(client redis.UniversalClient) error {
			ctx, cancel := context.WithTimeout(context.Background(), short)
			defer cancel()
			return warlock.NewMutex(client, locktest.Key, locktest.Long, opts...).LockContext(ctx)
		}
	}
	lockAll := func(client redis.UniversalClient) error {
		ctx, cancel := context.WithTimeout(context.Background(), short)
		defer cancel()
		prefix, id := locktest.Key[:len(locktest.Key)-1], locktest.Key[len(locktest.Key)-1:]
		_, err := warlock.NewKeyed(client, prefix, locktest.Long).LockAll(ctx, id, "another")
		return err
	}
	for name, c := range map[string]struct {
		client func(*testing.T, *redistest.Server) redis.UniversalClient
		call   func(redis.UniversalClient) error
		is     []error
		isNot  []error
	}{
		"a wait, taken":  {taken, ends(), []error{context.DeadlineExceeded}, []error{warlock.ErrUnavailable, warlock.ErrNotAcquired}},
		"a wait, down":   {down, ends(), []error{context.DeadlineExceeded, warlock.ErrUnavailable}, []error{warlock.ErrNotAcquired}},
		"LockAll, taken": {taken, lockAll, []error{context.DeadlineExceeded}, []error{warlock.ErrUnavailable, warlock.ErrNotAcquired}},
		"a wait of LockAll, down": {down, lockAll, []error{context.DeadlineExceeded, warlock.ErrUnavailable},
			[]error{warlock.ErrNotAcquired}},
		"tries, taken": {taken, ends(warlock.WithRetry(2, time.Millisecond)), []error{warlock.ErrNotAcquired},
			[]error{warlock.ErrUnavailable, context.DeadlineExceeded}},
		"tries, down": {down, func(client redis.UniversalClient) error {
			return warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithRetry(1, 0)).LockContext(context.Background())
		}, []error{warlock.ErrUnavailable}, []error{warlock.ErrNotAcquired}},
		"a try, down": {down, func(client redis.UniversalClient) error {
			_, err := warlock.NewMutex(client, locktest.Key, locktest.Long).TryLockContext(context.Background())
			return err
		}, []error{warlock.ErrUnavailable}, []error{warlock.ErrNotAcquired}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				err := c.call(c.client(t, s))
				for _, want := range c.is {
					if !errors.Is(err, want) {
						t.Errorf("%v is not: %v", err, want)
					}
				}
				for _, other := range c.isNot {
					if errors.Is(err, other) {
						t.Errorf("%v is: %v", err, other)
					}
				}
				if strings.HasSuffix(name, "down") && !strings.HasPrefix(name, "a wait") && !errors.As(err, new(*net.OpError)) {
					t.Errorf("%v does not say what was wrong", err)
				}
			})
		})
	}
}

// A key, or an id, that cannot be used is ErrBadKey, whether it is returned or
// panicked with.
func TestBadKeysAreOneCondition(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		panicked := func(f func()) (err error) {
			defer func() { err, _ = recover().(error) }()
			f()
			return nil
		}
		k := warlock.NewKeyed(client, "invoice:", locktest.Long)
		for name, err := range map[string]error{
			"NewMutex":       panicked(func() { warlock.NewMutex(client, "", locktest.Long) }),
			"NewRWMutex":     panicked(func() { warlock.NewRWMutex(client, "a{}", locktest.Long) }),
			"NewKeyed":       panicked(func() { warlock.NewKeyed(client, "", locktest.Long) }),
			"a quorum's key": panicked(func() { warlock.NewMutex(client, "warlock:quorum:memory", locktest.Long) }),
			"Lock":           panicked(func() { k.Lock("") }),
			"TryLock":        panicked(func() { k.TryLock("{}") }),
			"Unlock":         panicked(func() { k.Unlock("") }),
			"LockContext":    k.LockContext(t.Context(), ""),
			"RLockContext":   k.RLockContext(t.Context(), strings.Repeat("x", 1<<17)),
			"UnlockContext":  k.UnlockContext(t.Context(), ""),
			"Release":        warlock.Release(t.Context(), client, "", "id"),
			"Extend":         warlock.Extend(t.Context(), client, "a{}", "id", locktest.Long),
			"LockAll":        func() error { _, err := k.LockAll(t.Context(), "1", ""); return err }(),
			"TryLockContext": func() error { _, err := k.TryLockContext(t.Context(), ""); return err }(),
		} {
			if !errors.Is(err, warlock.ErrBadKey) {
				t.Errorf("%s: %v is not ErrBadKey", name, err)
			}
		}
	})
}

// What the work returns when its lease is lost: ErrLeaseLost alone where it
// returned only that its context was cancelled, and both else.
func TestDoWhoseLeaseIsLost(t *testing.T) {
	t.Parallel() // it mostly waits
	failed := errors.New("the disk is full")
	for name, c := range map[string]struct {
		work      func(ctx context.Context) error
		cancelled bool // the error still says so
		failed    bool
	}{
		"its context's error": {func(ctx context.Context) error { return ctx.Err() }, false, false},
		"in words of its own": {func(ctx context.Context) error { return fmt.Errorf("query: %w", ctx.Err()) }, false, false},
		"both":                {func(ctx context.Context) error { return errors.Join(ctx.Err(), failed) }, true, true},
		"another":             {func(context.Context) error { return failed }, false, true},
		"none":                {func(context.Context) error { return nil }, false, false},
		"the cause":           {context.Cause, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				m := locktest.NewMutex(s, 100*time.Millisecond)
				err := m.Do(t.Context(), func(ctx context.Context) error {
					s.Do("DEL", locktest.Key)
					locktest.Wait(t, ctx.Done(), "the loss is noticed")
					return c.work(ctx)
				})
				if !errors.Is(err, warlock.ErrLeaseLost) {
					t.Errorf("Do: %v, want ErrLeaseLost", err)
				}
				if errors.Is(err, context.Canceled) != c.cancelled || errors.Is(err, failed) != c.failed {
					t.Errorf("Do: %v", err)
				}
				if !c.failed && strings.Contains(err.Error(), "\n") && name != "the cause" {
					t.Errorf("Do: %q is more than a line", err)
				}
			})
		})
	}
	// Cancelled by the caller, the loss is not why.
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.Long)
		ctx, cancel := context.WithCancel(t.Context())
		err := m.Do(ctx, func(ctx context.Context) error {
			cancel()
			s.Do("DEL", locktest.Key)
			return ctx.Err()
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("Do that was cancelled: %v", err)
		}
	})
}

// catchDefaultLog lets what goes to slog's default be read.
func catchDefaultLog(t *testing.T) *redistest.Log {
	t.Helper()
	log, before := new(redistest.Log), slog.Default()
	slog.SetDefault(log.Logger())
	t.Cleanup(func() { slog.SetDefault(before) })
	return log
}

// A lost lease, in the pattern that everybody uses, is told to the default log.
func TestLostLeaseIsLogged(t *testing.T) {
	redistest.EachInTurn(t, func(t *testing.T, s *redistest.Server) {
		log := catchDefaultLog(t)
		m := locktest.NewMutex(s, locktest.Long)
		m.Lock()
		s.Do("DEL", locktest.Key)
		m.Unlock()
		locktest.Contains(t, log.String(), "WARN", "Unlock failed", "lease lost", locktest.Key)
	})
}

// An error that no waiting mends ends a wait, also while goroutines of this process read.
func TestFinalErrorBesideReaders(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		rw := warlock.NewRWMutex(s.Client(), locktest.Key, locktest.Long)
		rw.RLock()
		s.Do("SET", "warlock:{"+locktest.Key+"}:queue", "data")
		err := rw.LockContext(locktest.Within(t))
		locktest.Contains(t, err.Error(), "WRONGTYPE")
	})
}

// A Lock that waits for longer than a ttl behind one holder says so, once.
func TestLongWaitIsLogged(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = time.Second
	for name, take := range map[string]func(t *testing.T, s *redistest.Server, m *warlock.Mutex) (free func()){
		"taken twice in one goroutine": func(t *testing.T, _ *redistest.Server, m *warlock.Mutex) func() {
			locktest.Lock(t, m)
			return m.Unlock
		},
		"taken by another process": func(t *testing.T, s *redistest.Server, _ *warlock.Mutex) func() {
			other := locktest.NewMutex(s, locktest.Long)
			locktest.Lock(t, other)
			return other.Unlock
		},
		"a plain holder that never expires": func(_ *testing.T, s *redistest.Server, _ *warlock.Mutex) func() {
			s.Do("SET", locktest.Key, "a cron job")
			return func() { s.Do("DEL", locktest.Key) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				log := new(redistest.Log)
				m := locktest.NewMutex(s, ttl, warlock.WithLogger(log.Logger()))
				free := take(t, s, m)
				asked := time.Now()
				done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
				lines := func() int { return log.Count("longer than the ttl") }
				redistest.Eventually(t, func() bool { return lines() == 1 }, "it is logged")
				if after := time.Since(asked); after < ttl {
					t.Errorf("it is logged after %v", after)
				}
				timer := time.NewTimer(3 * ttl)
				<-timer.C // for a second line to come, if it does
				if n := lines(); n != 1 {
					t.Errorf("it is logged %d times", n)
				}
				free()
				if err := locktest.Wait(t, done, "LockContext returns"); err != nil {
					t.Fatal(err)
				}
				locktest.Unlock(t, m)
			})
		})
	}
}

// The key of a held lock is deleted by hand: a waiter has it within 5 s,
// however long the ttl is.
func TestKeyDeletedByHandIsFound(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				clock := clockwork.NewFakeClock()
				locktest.Lock(t, locktest.NewMutex(s, time.Minute))
				f := newFace(s.Client(), time.Minute, warlock.WithClock(clock))
				done := locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
				redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 1 }, "it is to sleep until it is told")
				s.Settle() // and does: its timer is set
				s.Do("DEL", locktest.Key)
				clock.Advance(5*time.Second - time.Millisecond)
				if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
					t.Fatal(err)
				}
				locktest.UnlockFace(t, f)
			})
		})
	}
}

// A client that goes elsewhere while its server is away is refused, and it is said why.
func TestClientThatGoesElsewhereIsRefused(t *testing.T) {
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": "127.0.0.1:1"}})
	defer ring.Close()
	for client, says := range map[redis.UniversalClient][]string{
		ring:                               {"redis.Ring", "another shard"},
		new(redis.MultiDBClient):           {"redis.MultiDBClient", "another database"},
		wrapped{ring}:                      {"redis.Ring", "another shard"},
		&wrapped{new(redis.MultiDBClient)}: {"redis.MultiDBClient", "another database"},
	} {
		says = append(says, "invoice:", "ClusterClient")
		for name, said := range map[string]string{
			"NewMutex":   locktest.PanicOf(func() { warlock.NewMutex(client, locktest.Key, locktest.Long) }),
			"NewRWMutex": locktest.PanicOf(func() { warlock.NewRWMutex(client, locktest.Key, locktest.Long) }),
			"NewKeyed":   locktest.PanicOf(func() { warlock.NewKeyed(client, "invoice:", locktest.Long) }),
			"Release":    fmt.Sprint(warlock.Release(t.Context(), client, locktest.Key, "id")),
			"Extend":     fmt.Sprint(warlock.Extend(t.Context(), client, locktest.Key, "id", locktest.Long)),
		} {
			t.Run(says[0]+" "+name, func(t *testing.T) { locktest.Contains(t, said, says...) })
		}
	}
}
