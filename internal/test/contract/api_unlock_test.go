package contract_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A lock is unlocked even while another one with the same key is locked, and the panic says so.
func TestUnlockOfUnlocked(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		holder, f := newLocker(client, locktest.LongTTL), newLocker(client, locktest.LongTTL)
		holder.Lock()
		locktest.Contains(t, locktest.PanicText(f.Unlock),
			f.UnlockPanicText(), `"invoice:42"`, "another mutex with the same key")
		mustMatch(t, f.UnlockContext(t.Context()), warlock.ErrNotHeld)
		locktest.MustUnlock(t, holder)
		mustMatch(t, holder.UnlockContext(t.Context()), warlock.ErrNotHeld)
		mustMatch(t, f.Do(t.Context(), noWork), nil) // still usable after the panic
	})
}

// Holding a lock does not permit an unlock in the other mode or of another ID.
func TestUnlockWrongModeOrID(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		wantPanic := func(unlock func(string), id, text string) {
			t.Helper()
			locktest.Contains(t, locktest.PanicText(func() { unlock(id) }), text, locktest.Prefix+id)
		}
		k.Lock("written")
		k.RLock("read")
		wantPanic(k.Unlock, "free", "unlocked mutex")
		wantPanic(k.Unlock, "read", "use RUnlock")
		wantPanic(k.RUnlock, "written", "use Unlock")
		if k.Lease("read") != nil || k.RLease("written") != nil {
			t.Error("an ID has a lease in the other mode")
		}
		mustMatch(t, k.UnlockContext(t.Context(), "written"), nil)
		mustMatch(t, k.RUnlockContext(t.Context(), "read"), nil)
		locktest.AssertUnused(t, k)
	})
}

func TestUnlockAfterExpiryKeepsNextHolder(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		late, next := newLocker(s.Client(), locktest.LongTTL), locktest.NewMutex(s, locktest.LongTTL)
		token := locktest.MustLock(t, late).Fence()
		s.Expire(locktest.Key)
		wantHigherToken(t, locktest.Lock(t, next), token)
		err := late.UnlockContext(t.Context())
		mustMatch(t, err, warlock.ErrLeaseLost)
		locktest.Contains(t, err.Error(), `"invoice:42"`)
		locktest.Unlock(t, next) // fails if the late unlock has released its lease
		mustMatch(t, late.Do(t.Context(), noWork), nil)
	})
}

// An unlock works whatever its context is, because the lock would otherwise be renewed forever.
func TestUnlockWithNilOrCanceledContext(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for _, ctx := range []context.Context{nil, canceled} {
			for _, newLocker := range lockersAndPermit() {
				f := newLocker(s.Client(), locktest.LongTTL)
				mustMatch(t, tryLockErr(f.TryLockContext)(t.Context()), nil)
				mustMatch(t, f.UnlockContext(ctx), nil)
				locktest.AssertOnlyFences(t, s)
			}
			mustMatch(t, mustAcquire(t, s.Client()).Release(ctx), nil)
			mustMatch(t, locktest.RetainedMutex(t, s).Yield(ctx), nil)
			locktest.AssertOnlyFences(t, s)
		}
	})
}

// An unlock long after the expiry reports the loss and does not affect the next holder.
func TestUnlockLongAfterTheExpiry(t *testing.T) {
	eachBackend(t, func(t *testing.T, newMutex func() *warlock.Mutex) {
		m, successor := newMutex(), newMutex()
		m.Lock()
		time.Sleep(time.Minute)
		successor.Lock()
		mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
		time.Sleep(expiringTTL / 2) // lets the background release finish
		locktest.Unlock(t, successor)
		locktest.LockOnce(t, m)
	})
}

// Yield releases an idle lock and leaves a held one alone.
func TestYield(t *testing.T) {
	writerAndReader(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		r := locktest.NewRetainer(t, s, newLocker, locktest.LongTTL)
		mustMatch(t, r.Yield(t.Context()), nil)
		r.Retain()
		r.Lock()
		if err := r.Yield(t.Context()); err != nil || s.Get(locktest.Key) == "" {
			t.Errorf("Yield of a held lock: %v", err)
		}
		locktest.MustUnlock(t, r.Locker)
		mustMatch(t, r.Yield(t.Context()), nil)
		r.AssertReleased("the process yields it")
		r.AssertUnused(t)

		r.Retain()
		s.Do("DEL", locktest.Key, locktest.Readers)
		mustMatch(t, r.Yield(t.Context()), nil) // the loss of an idle lease is no error
	})
}

// Yield on a Keyed releases all idle IDs, and only those.
func TestYieldOfManyIDs(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithRetention(time.Hour))
		ids := numberedIDs(20)
		locked := func() []string {
			isFree := func(id string) bool { return s.Get(locktest.Prefix+id) == "" }
			return slices.DeleteFunc(slices.Clone(ids), isFree)
		}
		for range 2 { // an ID is retained from its second use
			mustMatch(t, k.DoAll(t.Context(), ids, noWork), nil)
			s.WaitIdle()
		}
		if n := len(locked()); n <= len(ids)/2 { // an ID loses its history if its hash collides
			t.Fatalf("only %d IDs are retained", n)
		}
		k.Lock("7")
		defer k.Unlock("7")
		mustMatch(t, k.Yield(t.Context()), nil)
		if got := locked(); !slices.Equal(got, []string{"7"}) || k.Len() != 1 {
			t.Errorf("%q are locked and %d are in use, want only ID 7", got, k.Len())
		}
	})
}

// A process may exit after Yield, so Yield waits for a release that is already in flight.
func TestYieldWaitsForReleaseInFlight(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		locktest.LockOnce(t, m)
		m.Lock()
		s.Link.SetDelay(farTrip / 2)
		go m.Unlock()
		s.WaitIdle()
		wantOnly(t, m.Yield(canceledIn(t, farTrip/4)), context.Canceled)
		mustMatch(t, returnsAfter(t.Context(), t, farTrip*3/4, m.Yield), nil)
		locktest.AssertOnlyFences(t, s)
	})
}

// A process may be handed the lock by its own release before that release's reply arrives. Yield
// waits for both releases.
func TestYieldDuringTwoReleases(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		rw := rwOf(client)
		mustMatch(t, rw.RDo(t.Context(), noWork), nil) // loads the scripts
		rw.RLock()
		writer := locktest.Begin(t, rw.LockContext)
		first, second := newScriptPause(client), newScriptPause(client)
		first.armed.Store(true)
		go rw.RUnlock()
		writer.Succeeds()
		second.armed.Store(true)
		go rw.Unlock()
		locktest.Wait(t, second.reached, "the writer's release has run")
		yield := locktest.Begin(t, rw.Yield)
		close(first.resume)
		yield.Blocked()
		close(second.resume)
		yield.Succeeds()
	})
}
