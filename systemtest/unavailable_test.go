package systemtest

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An outage is told to the log at once, and again every so often, whether
// connections are refused or nobody answers.
func TestOutageIsLogged(t *testing.T) {
	t.Parallel() // it mostly waits
	t.Run("refused", func(t *testing.T) {
		s := redistest.StartMini(t)
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long))
		s.Kill()
		log, clock := new(redistest.Log), clockwork.NewFakeClock()
		client := s.Client(locktest.NoRetries, func(o *redis.Options) { o.DialerRetryTimeout = time.Millisecond })
		m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithLogger(log.Logger()), warlock.WithClock(clock))
		ctx, cancel := context.WithCancel(t.Context())
		done := locktest.Result(func() error { return m.LockContext(ctx) })
		lines := func() int { return log.Count("trying again") }
		redistest.Eventually(t, func() bool { return lines() == 1 }, "it is logged before any time passes")
		for want := 2; want <= 3; want++ {
			before := clock.Now()
			redistest.Eventually(t, func() bool { clock.Advance(time.Second); return lines() == want }, "it is logged again")
			if after := clock.Since(before); after < 5*time.Second {
				t.Errorf("it is logged again after %v", after)
			}
		}
		cancel()
		if err := locktest.Wait(t, done, "LockContext returns"); !errors.Is(err, context.Canceled) || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("LockContext: %v", err)
		}
	})
	t.Run("hangs", func(t *testing.T) {
		t.Parallel() // it mostly waits
		s := redistest.Start(t)
		log := new(redistest.Log)
		m := locktest.NewMutex(s, locktest.Long, warlock.WithLogger(log.Logger()))
		locktest.LockOnce(t, m)
		s.Pause()
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return strings.Contains(log.String(), "has not answered") }, "it is logged while it lasts")
		s.Resume()
		if err := locktest.Wait(t, done, "LockContext returns"); err != nil {
			t.Fatal(err)
		}
		locktest.Unlock(t, m)
	})
}

// A client with TLS at a port without it, or the other way round, is told so.
func TestErrorsNameTLS(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	closing, err := net.Listen("tcp", "127.0.0.1:0") // as a server does that waits for TLS
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = closing.Close() })
	go func() {
		for conn, err := closing.Accept(); err == nil; conn, err = closing.Accept() {
			go func() {
				_, _ = conn.Read(make([]byte, 1))
				_ = conn.Close()
			}()
		}
	}()
	for addr, config := range map[string]*tls.Config{s.Addr: {}, closing.Addr().String(): nil} {
		log := new(redistest.Log)
		client := redis.NewClient(&redis.Options{Addr: addr, TLSConfig: config})
		t.Cleanup(func() { _ = client.Close() })
		m := warlock.NewMutex(client, locktest.Key, locktest.Long,
			warlock.WithLogger(log.Logger()), warlock.WithMaxWait(5*time.Second))
		const hint = "TLS?"
		if err := m.LockContext(t.Context()); err == nil || !strings.Contains(err.Error(), hint) {
			t.Errorf("LockContext returns %v, without a word of TLS", err)
		}
		if !strings.Contains(log.String(), hint) {
			t.Errorf("the log has no word of TLS:\n%s", log)
		}
	}
}

// The same in real time.
func TestKeyDeletedByHandIsFoundInRealTime(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			locktest.Lock(t, locktest.NewMutex(s, time.Minute))
			f := newFace(s.Client(), time.Minute)
			done := locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
			redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 1 }, "it sleeps until it is told")
			s.Do("DEL", locktest.Key)
			took := locktest.Stopwatch(t)
			if err := locktest.Wait(t, done, "the waiter has the lock"); err != nil {
				t.Fatal(err)
			}
			if d := took(); d > 5*time.Second {
				t.Errorf("the waiter has the lock after %v", d)
			}
			locktest.UnlockFace(t, f)
		})
	}
}

// A try on a server that hangs is over within the ttl, and leaves nothing when
// it goes on.
func TestTryOnAServerThatHangs(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = 4 * time.Second
	ends := func(t *testing.T, try func() (bool, error)) {
		took := locktest.Stopwatch(t)
		ok, err := try()
		if d := took(); d > ttl+200*time.Millisecond {
			t.Errorf("it took %v", d)
		}
		if ok || !errors.Is(err, warlock.ErrUnavailable) {
			t.Errorf("%v, %v, want ErrUnavailable", ok, err)
		}
	}
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			f := newFace(s.Client(), ttl)
			locktest.LockFace(t, f) // connects
			locktest.UnlockFace(t, f)
			s.Pause()
			ends(t, func() (bool, error) { return f.TryLockContext(context.Background()) })
			ends(t, func() (bool, error) { return f.TryLock(), warlock.ErrUnavailable })
			s.Resume()
			locktest.OnlyFence(t, s)
			locktest.LockFace(t, f)
			locktest.UnlockFace(t, f)
		})
	}
	t.Run("a reader beside one that asks", func(t *testing.T) {
		t.Parallel() // it mostly waits
		s := redistest.Start(t)
		client, sent := s.Client(), make(chan struct{})
		rw := warlock.NewRWMutex(client, locktest.Key, ttl)
		locktest.RLock(t, rw) // connects
		locktest.RUnlock(t, rw)
		hook := new(locktest.BrokenHook)
		once := func() { hook.Mend(); close(sent) }
		hook.Before.Store(&once)
		client.AddHook(hook.Hook())
		s.Pause()
		asks := locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) })
		locktest.Wait(t, sent, "a reader asks")
		ends(t, func() (bool, error) { return rw.TryRLockContext(context.Background()) })
		s.Resume()
		if err := locktest.Wait(t, asks, "the reader that asks has the lock"); err != nil {
			t.Fatal(err)
		}
		locktest.RUnlock(t, rw)
		locktest.OnlyFence(t, s)
	})
}

// A deadline counts on a server that hangs, also if the client sets none on its connections, or if
// the program has used up the client's connections.
func TestDeadlineOnAServerThatHangs(t *testing.T) {
	t.Parallel() // it mostly waits
	const deadline = time.Second
	for name, set := range map[string]func(*redis.Options){
		"no deadlines": func(o *redis.Options) { o.ReadTimeout = -2 },
		"few connections": func(o *redis.Options) {
			o.ReadTimeout, o.PoolSize, o.PoolTimeout, o.PipelinePoolSize = -2, 1, time.Minute, -1
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // it mostly waits
			s := redistest.Start(t)
			m := warlock.NewMutex(s.Client(set), locktest.Key, locktest.Long)
			locktest.LockOnce(t, m)
			s.Pause()
			for _, call := range []func(context.Context) error{
				func(ctx context.Context) error { _, err := m.TryLockContext(ctx); return err },
				m.LockContext,
			} {
				ctx, cancel := context.WithTimeout(t.Context(), deadline)
				took := locktest.Stopwatch(t)
				err := call(ctx)
				cancel()
				if d := took(); !errors.Is(err, context.DeadlineExceeded) || d > 2*deadline {
					t.Errorf("%v after %v", err, d)
				}
			}
			s.Resume()
			locktest.LockOnce(t, m)
			locktest.OnlyFence(t, s)
		})
	}
}
