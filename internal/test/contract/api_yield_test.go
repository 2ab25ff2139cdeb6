package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Yield releases an idle lock and leaves a held one alone.
func TestYield(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		if n := r.CountRequests(func() {
			if err := r.Yield(t.Context()); err != nil {
				t.Error("Yield with nothing retained:", err)
			}
		}); n != 0 {
			t.Errorf("Yield made %d requests, want none", n)
		}
		r.Retain()
		locktest.MustLock(t, r.Locker)
		if err := r.Yield(t.Context()); err != nil || s.Get(locktest.Key) == "" {
			t.Errorf("Yield of a held lock: %v", err)
		}
		locktest.MustUnlock(t, r.Locker)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := r.Yield(ctx); err != nil {
			t.Error(err)
		}
		r.AssertReleased("the process yields it")
		r.AssertUnused(t)
		r.Retain()
		r.S.Do("DEL", locktest.Key, locktest.Readers)
		if err := r.Yield(t.Context()); err != nil {
			t.Errorf("Yield after the idle lease was lost: %v, want nil", err)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Yield on a Keyed releases only the idle IDs. Len counts the IDs in use.
func TestYieldOfManyIDs(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithRetention(time.Hour))
		ids := numberedIDs(20)
		for range 2 {
			if err := k.DoAll(t.Context(), ids, func(context.Context) error { return nil }); err != nil {
				t.Fatal(err)
			}
			s.WaitIdle()
		}
		retained := 0
		for _, id := range ids {
			if s.Get(locktest.Prefix+id) != "" {
				retained++
			}
		}
		if retained <= len(ids)/2 { // an ID loses its history if its random hash collides
			t.Fatalf("only %d IDs are retained", retained)
		}
		k.Lock(ids[7])
		if err := k.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		if k.Len() != 1 {
			t.Errorf("%d IDs are in use, want 1", k.Len())
		}
		for i, id := range ids {
			if held := s.Get(locktest.Prefix+id) != ""; held != (i == 7) {
				t.Errorf("ID %s is locked: %v", id, held)
			}
		}
		k.Unlock(ids[7])
		if err := k.Yield(t.Context()); err != nil {
			t.Error(err)
		}
		locktest.AssertUnused(t, k)
	})
}

func TestYieldWaitsForReleaseInFlight(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		r := &locktest.Retainer{Locker: locktest.WriteLocker(m), T: t, S: s,
			Scripts: redistest.CountScripts(client)}
		id := r.Retain()
		reached, open := make(chan struct{}), make(chan struct{})
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			close(reached)
			<-open
		}))
		publishGrant(s, id, 0, 0)
		locktest.Wait(t, reached, "the release is in flight")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := m.Yield(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("Yield with a canceled context: %v", err)
		}
		done := locktest.Go(func() error { return m.Yield(t.Context()) })
		close(open)
		if err := locktest.Wait(t, done, "Yield returns"); err != nil || s.Get(locktest.Key) != "" {
			t.Errorf("Yield: %v; the key has %q", err, s.Get(locktest.Key))
		}
	})
}

// A process may be handed the lock by its own release before that release's
// reply arrives. Yield waits for both releases.
func TestYieldDuringTwoReleases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		locktest.RLock(t, rw)
		locktest.RUnlock(t, rw) // loads the script
		s.WaitIdle()
		rw.RLock()
		writes := locktest.Go(func() error { rw.Lock(); return nil })
		s.WaitIdle()
		first, second := newScriptPause(client), newScriptPause(client)
		first.armed.Store(true)
		go rw.RUnlock()
		locktest.Wait(t, first.reached, "the readers' release has run")
		locktest.Wait(t, writes, "the writer has the lock")
		second.armed.Store(true)
		go rw.Unlock()
		locktest.Wait(t, second.reached, "the writer's release has run")
		yields := locktest.Go(func() error { return rw.Yield(t.Context()) })
		s.WaitIdle()
		close(first.resume)
		s.WaitIdle()
		if len(yields) > 0 {
			t.Error("Yield returned before the second release's reply")
		}
		close(second.resume)
		if err := locktest.Wait(t, yields, "Yield returns"); err != nil {
			t.Error(err)
		}
	})
}

// While Yield waits for the release of one ID, it does not hold back that of another.
func TestYieldBehindAnotherRelease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL,
			warlock.WithRetention(time.Hour))
		k.Lock(locktest.ID)
		for range 2 {
			mustMatch(t, k.Do(t.Context(), "idle", noWork), nil)
			s.WaitIdle()
		}
		if s.Get(locktest.Prefix+"idle") == "" {
			t.Fatal("the lock is not retained")
		}
		pause := newScriptPause(client)
		pause.armed.Store(true)
		go k.Unlock(locktest.ID)
		locktest.Wait(t, pause.reached, "the other release is in flight")
		done := goCall(t.Context(), k.Yield)
		s.WaitIdle()
		if id := s.Get(locktest.Prefix + "idle"); id != "" {
			t.Errorf("%s still retains the lock", id)
		}
		close(pause.resume)
		succeedsAtOnce(t, s, done, "Yield returns")
	})
}
