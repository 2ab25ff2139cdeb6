package contract_test

import (
	"errors"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// LockAll with a closed client fails at once, and so does the unlock of what was
// locked when it was closed. Nothing stays locked in the process.
func TestLockAllWithAClosedClient(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long, warlock.WithLogger(log.Logger()))
		unlock, err := k.LockAll(locktest.Within(t), "a", "b", "c")
		if err != nil {
			t.Fatal(err)
		}
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		locktest.Wait(t, locktest.Result(func() error { unlock(); return nil }), "the unlock returns")
		locktest.Contains(t, log.String(), "unlock failed", "client is closed")
		done := locktest.Result(func() error { _, err := k.LockAll(locktest.Within(t), "d", "e"); return err })
		if err := locktest.Wait(t, done, "LockAll returns"); !errors.Is(err, redis.ErrClosed) {
			t.Errorf("LockAll: %v, want redis.ErrClosed", err)
		}
		locktest.Unused(t, k)
	})
}

func TestClientClosedWhileWaiting(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
		client := s.Client()
		count := redistest.CountScripts(client)
		m := warlock.NewMutex(client, locktest.Key, locktest.Long)
		done := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
		redistest.Eventually(t, func() bool { return count.Load() > 0 }, "LockContext waits")
		if err := client.Close(); err != nil {
			t.Fatal(err)
		}
		err := locktest.Wait(t, done, "LockContext returns")
		if !errors.Is(err, redis.ErrClosed) {
			t.Fatalf("LockContext: %v, want redis.ErrClosed", err)
		}
		locktest.Contains(t, err.Error(), `"invoice:42"`, "keep the client open")
		locktest.Contains(t, locktest.PanicOf(m.Lock), "client is closed")
	})
}

// A closed client under a held lock: the lock is free when the lease has run
// out.
func TestClientClosedWhileHeld(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		for _, unlock := range []func(m *warlock.Mutex) error{
			func(m *warlock.Mutex) error { return m.UnlockContext(t.Context()) },
			func(m *warlock.Mutex) error { m.Unlock(); return redis.ErrClosed },
		} {
			client := s.Client()
			m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithLogger(log.Logger()))
			locktest.Lock(t, m)
			if err := client.Close(); err != nil {
				t.Fatal(err)
			}
			if err := unlock(m); !errors.Is(err, redis.ErrClosed) {
				t.Errorf("UnlockContext: %v, want redis.ErrClosed", err)
			}
			if m.Lease() != nil || m.TryLock() {
				t.Error("the Mutex is locked, or can be, without a client")
			}
			s.Expire(locktest.Key)
		}
		locktest.Contains(t, log.String(), "Unlock failed", "TryLock failed", "client is closed", "invoice:42")
	})
}
