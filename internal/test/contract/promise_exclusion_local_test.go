package contract_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are about a holder that goes on after its lease has ended.

const lossTTL = 3 * time.Second

// A leaseLoss is a way to end the lease of a holder that has not unlocked.
type leaseLoss struct {
	opts  []warlock.Option
	cause func(*redistest.Server) // the lease ends within 2 * lossTTL after the call
}

var leaseLosses = map[string]leaseLoss{
	"flush": {cause: func(s *redistest.Server) { s.Do("FLUSHDB") }},
	"outage": {cause: func(s *redistest.Server) {
		s.Link.Down()
		time.Sleep(lossTTL + time.Second)
		s.Link.Up()
	}},
	"no renewal": {
		opts: []warlock.Option{warlock.WithoutRenewal()}, cause: func(*redistest.Server) {},
	},
	"max hold": {
		opts: []warlock.Option{warlock.WithMaxHold(time.Second)}, cause: func(*redistest.Server) {},
	},
}

// A conflict is a holder and a waiter that share one lock, and exclude each other.
type conflict struct {
	holder, waiter locktest.Locker
	log            *redistest.Log
}

// eachConflict runs test for each kind of lock, each pair of conflicting modes, and each loss.
func eachConflict(t *testing.T, test func(*testing.T, *redistest.Server, conflict, leaseLoss)) {
	for _, pair := range []string{
		"Mutex write write", "RWMutex read write", "RWMutex write read", "RWMutex write write",
		"Keyed read write", "Keyed write read", "Keyed write write",
	} {
		for name, loss := range leaseLosses {
			t.Run(pair+"/"+name, func(t *testing.T) {
				redistest.InBubbleWithScripts(t, func(t *testing.T, s *redistest.Server) {
					words := strings.Fields(pair)
					log := new(redistest.Log)
					opts := append([]warlock.Option{warlock.WithLogger(log.Logger())}, loss.opts...)
					p := locktest.Kinds[words[0]](s.Client(failFast), lossTTL, opts...)
					writes, reads := p.Lock(locktest.ID)
					sides := map[string]locktest.Locker{"write": writes, "read": reads}
					test(t, s, conflict{holder: sides[words[1]], waiter: sides[words[2]], log: log}, loss)
					p.AssertUnused(t)
				})
			})
		}
	}
}

// wantFreeForOthers fails the test unless another process gets the lock at once.
func wantFreeForOthers(t *testing.T, s *redistest.Server) {
	t.Helper()
	other := locktest.NewMutex(s, lossTTL)
	if !other.TryLock() {
		t.Fatal("another process cannot get the lock")
	}
	other.Unlock()
}

// A goroutine waits for the unlock of a holder in its process, but keeps no other process out.
func TestPromiseNeverWeakerThanSync(t *testing.T) {
	for _, order := range []string{"waits first", "waits later"} {
		t.Run(order, func(t *testing.T) {
			eachConflict(t, func(t *testing.T, s *redistest.Server, c conflict, loss leaseLoss) {
				lease := locktest.MustLock(t, c.holder)
				var waiting *locktest.Pending
				if order == "waits first" {
					waiting = locktest.Begin(t, c.waiter.LockContext)
				}
				loss.cause(s)
				if waiting == nil {
					waiting = locktest.Begin(t, c.waiter.LockContext)
				}
				time.Sleep(3 * lossTTL)
				mustMatch(t, context.Cause(lease.Context()), warlock.ErrLeaseLost)
				waiting.Blocked()
				wantTry(t, c.holder, false)
				wantTry(t, c.waiter, false)
				wantFreeForOthers(t, s)
				locktest.Contains(t, c.log.String(), "it may be stuck")

				mustMatch(t, c.holder.UnlockContext(t.Context()), warlock.ErrLeaseLost)
				waiting.Succeeds()
				wantHigherToken(t, c.waiter.Lease(), lease.Fence())
				locktest.MustUnlock(t, c.waiter)
			})
		})
	}
}

// The error of a call that such a holder blocks says so. Its Wanted channel is closed.
func TestHolderWithoutALeaseIsNamed(t *testing.T) {
	eachConflict(t, func(t *testing.T, s *redistest.Server, c conflict, loss leaseLoss) {
		lease := locktest.MustLock(t, c.holder)
		wanted := lease.Wanted()
		loss.cause(s)
		locktest.WaitWithin(t, 2*lossTTL, lease.Context().Done(), "the lease ends")
		wantTry(t, c.waiter, false)

		err := callWithin(time.Second, c.waiter.LockContext)
		wantBusy(t, err)
		busy, _ := errors.AsType[*warlock.BusyError](err)
		if busy.Holder != lease.ID() || busy.Remaining != 0 || strings.Contains(err.Error(), "left") {
			t.Errorf("got %q, with %+v", err, *busy)
		}
		locktest.Contains(t, err.Error(), "this process", "has lost its lease but has not unlocked")
		locktest.Wait(t, wanted, "the holder is wanted")
		mustMatch(t, c.holder.UnlockContext(t.Context()), warlock.ErrLeaseLost)
	})
}

// Redis grants the writer the lock that its process's readers still use. That reveals their loss.
func TestWriterGrantRevealsLostReadLease(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		rw := locktest.NewRW(s, locktest.LongTTL, warlock.WithMinHold(time.Minute))
		lease := locktest.RLock(t, rw)
		rw.RLock()
		writer := locktest.Begin(t, rw.LockContext)
		mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, lease.ID()), nil)
		writer.Blocked()
		mustMatch(t, context.Cause(lease.Context()), warlock.ErrLeaseLost)
		wantFreeForOthers(t, s)

		reader := locktest.Begin(t, rw.RLockContext)
		for range 2 {
			writer.Blocked()
			mustMatch(t, rw.RUnlockContext(t.Context()), warlock.ErrLeaseLost)
		}
		writer.Succeeds()
		reader.Blocked()
		reader.Cancel()
		locktest.MustUnlock(t, locktest.WriteLocker(rw))
	})
}

// A stuck holder of a Keyed blocks its own process, but not its calls by key.
func TestStuckHolderDoesNotBlockCallsByKey(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		limit := warlock.WithMaxHold(time.Second)
		k := warlock.NewKeyed(client, locktest.Prefix, lossTTL, limit)
		k.Lock(locktest.ID)
		time.Sleep(2 * lossTTL)
		if ran, err := k.TryDo(t.Context(), locktest.ID, noWork); ran || err != nil {
			t.Errorf("Keyed.TryDo = %v, %v", ran, err)
		}

		stuck := locktest.Begin(t, func(ctx context.Context) error {
			return warlock.Do(ctx, client, locktest.Key, lossTTL, func(context.Context) error {
				<-ctx.Done()
				return nil
			}, limit)
		})
		time.Sleep(2 * lossTTL)
		stuck.Blocked()
		mustMatch(t, warlock.Do(t.Context(), client, locktest.Key, lossTTL, noWork, limit), nil)
	})
}

// A permit whose lease has ended counts until it is released.
func TestPermitWithoutALeaseIsNamed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem := warlock.NewSemaphore(s.Client(), locktest.Key, 1, lossTTL)
		mustMatch(t, sem.Acquire(t.Context()), nil)
		s.Do("FLUSHDB")
		time.Sleep(lossTTL)
		err := callWithin(time.Second, sem.Acquire)
		wantBusy(t, err)
		locktest.Contains(t, err.Error(), "has lost its lease but has not unlocked")
		mustMatch(t, sem.ReleaseContext(t.Context()), warlock.ErrLeaseLost)
	})
}
