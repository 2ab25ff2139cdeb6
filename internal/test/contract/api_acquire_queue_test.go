package contract_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests several calls of Acquire share a client and a key, and so a local queue.

// An acquirer is a call of Acquire in the background.
type acquirer struct {
	*locktest.Pending
	lock   *warlock.Lock // set when the call has returned
	events locktest.Recorder
	log    redistest.Log
}

// beginAcquire starts a call that has its own logger, observer and name.
func beginAcquire(t *testing.T, c *redis.Client, name string, opts ...warlock.Option) *acquirer {
	a := new(acquirer)
	opts = append(slices.Clip(opts),
		warlock.WithLogger(a.log.Logger()), warlock.WithObserver(&a.events), warlock.WithName(name))
	a.Pending = locktest.Begin(t, func(ctx context.Context) (err error) {
		a.lock, err = warlock.Acquire(ctx, c, locktest.Key, acquireTTL, opts...)
		return err
	})
	return a
}

// queueUp makes n calls of one client wait for a Mutex of another, which it returns. Their
// request is repeated meanwhile, so it reserves tokens for hand-offs.
func queueUp(
	t *testing.T, s *redistest.Server, n int, opts ...warlock.Option,
) (holder *warlock.Mutex, calls []*acquirer) {
	holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
	holder.Lock()
	for i := range n {
		maxWait := warlock.WithMaxWait(time.Duration(1+i) * time.Hour)
		calls = append(calls, beginAcquire(t, client, fmt.Sprint(i), append(opts, maxWait)...))
	}
	time.Sleep(acquireTTL / 3)
	s.WaitIdle()
	return holder, calls
}

func wantPlaces(t *testing.T, s *redistest.Server, want int64) {
	t.Helper()
	s.WaitIdle()
	if s.Do("ZCARD", locktest.Queue) != want {
		t.Errorf("%v places in the Redis queue, want %d", s.Do("ZCARD", locktest.Queue), want)
	}
}

// wantHolds fails the test unless Redis has l's lease.
func wantHolds(t *testing.T, l *warlock.Lock) {
	t.Helper()
	if err := l.Extend(t.Context(), acquireTTL); err != nil {
		t.Errorf("the lock is not held: %v", err)
	}
}

// Calls that differ in their logger, observer, name and maximum wait share one place. They are
// served in order, and each has its own token and its own events. A second Release is harmless.
func TestAcquiresShareAQueue(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		holder, calls := queueUp(t, s, 6, mode...)
		calls[0].Cancel()
		calls[0].events.Want(t, "waiting, not acquired")
		wantPlaces(t, s, 1)
		holder.Unlock()
		tokens := map[int64]bool{}
		for i, c := range calls[1:] {
			c.Succeeds()
			if i > 0 {
				wantRelease(t, calls[i].lock, warlock.ErrNotHeld)
			}
			s.WaitIdle()
			if c.lock.Context().Err() != nil || s.Get(locktest.Key) == "" {
				t.Errorf("call %d does not hold the lock", i+1)
			}
			tokens[c.lock.Fence()] = true
			wantRelease(t, c.lock, nil)
			events := c.events.Take()
			foreign := func(e warlock.Event) bool { return e.Name != fmt.Sprint(i+1) }
			if len(events) != 3 || slices.ContainsFunc(events, foreign) || c.lock.Context().Err() == nil {
				t.Errorf("call %d has the events %+v", i+1, events)
			}
		}
		if len(tokens) != len(calls)-1 {
			t.Errorf("the tokens are %v, want %d", tokens, len(calls)-1)
		}
		locktest.AssertOnlyFences(t, s)
	})
}

// Without observers, which see each token, the holds of a Mutex may be one object. Locks are not.
func TestEachLockIsItsOwn(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
		holder.Lock()
		locks := make(chan *warlock.Lock, 3)
		for range cap(locks) {
			go func() { locks <- mustAcquire(t, client, mode...) }()
		}
		time.Sleep(acquireTTL / 2)
		holder.Unlock()
		l := locktest.Wait(t, locks, "the first call has the lock")
		for range cap(locks) - 1 {
			wantRelease(t, l, nil)
			next := locktest.Wait(t, locks, "the next call has the lock")
			locktest.Contains(t, fmt.Sprint(l.Release(t.Context())), "already released")
			if next.Fence() == l.Fence() || l.Context().Err() == nil || next.Context().Err() != nil {
				t.Errorf("the Locks with the tokens %d and %d are confused", l.Fence(), next.Fence())
			}
			l = next
		}
	})
}

// With a limit of n, a process has up to n places. Other differences get places of their own.
func TestPlacesOfAcquires(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		client := s.Client()
		for range 5 {
			beginAcquire(t, client, "", warlock.WithLimit(3))
		}
		wantPlaces(t, s, 3)
		for i, opt := range []warlock.Option{
			warlock.WithName(""), warlock.WithShared(), warlock.WithLimit(1), warlock.WithOwner("other"),
			warlock.WithoutRenewal(), warlock.WithMaxHold(time.Hour), warlock.WithMinHold(time.Hour),
			warlock.WithRetry(0, time.Second),
		} {
			beginAcquire(t, client, "", opt)
			beginAcquire(t, client, "", opt)
			wantPlaces(t, s, int64(4+i))
		}
	})
}

// A Lock's ID never frees a later holder, whether it is read before the Release or after it.
func TestIDOfAnEarlierLock(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		holder, calls := queueUp(t, s, 3, mode...)
		holder.Unlock()
		calls[0].Succeeds()
		wantRelease(t, calls[0].lock, nil)
		calls[1].Succeeds()
		ids := []string{calls[0].lock.ID(), calls[1].lock.ID()}
		wantRelease(t, calls[1].lock, nil)
		calls[2].Succeeds()
		for _, id := range ids {
			mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, id), warlock.ErrNotHeld)
		}
		wantHolds(t, calls[2].lock)
	})
}

// Another process releases each lock by its ID, which frees that lock and no other. The next
// call does not wait for the holder to notice.
func TestAcquiresBehindALockThatIsReleasedByID(t *testing.T) {
	for _, renewal := range []warlock.Option{warlock.WithName(""), warlock.WithoutRenewal()} {
		eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
			holder, calls := queueUp(t, s, 3, append(mode, renewal)...)
			holder.Unlock()
			for _, c := range calls {
				c.SucceedsAfter(0, lock.HandOffTime)
				wantHolds(t, c.lock)
				if err := warlock.Release(t.Context(), s.Client(), locktest.Key, c.lock.ID()); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// TryAcquire asks Redis, because the process cannot know that its Lock is still held.
func TestTryAcquireAfterALockWasDeleted(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		client := s.Client()
		first := mustAcquire(t, client, mode...)
		s.Do("DEL", locktest.Key)
		second, err := warlock.TryAcquire(t.Context(), client, locktest.Key, acquireTTL, mode...)
		if err != nil {
			t.Fatal(err)
		}
		wantRelease(t, first, warlock.ErrLeaseLost)
		wantRelease(t, second, nil)
	})
}

// Without renewal, each call gets a TTL of its own and may drop its Lock.
func TestAcquiresWithoutRenewalInTurn(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		holder, calls := queueUp(t, s, 3, append(mode, warlock.WithoutRenewal())...)
		holder.Unlock()
		for i, c := range calls {
			c.SucceedsAfter(0, acquireTTL+time.Millisecond)
			if left := s.TTL(locktest.Key); left < acquireTTL-time.Millisecond {
				t.Errorf("call %d has the lock for %v", i, left)
			}
			if i == 0 && s.Get(locktest.Key) != locktest.Shared { // too soon for a turn to end
				time.Sleep(lock.HandOffTime / 2)
				wantRelease(t, c.lock, nil)
			}
		}
		time.Sleep(2 * acquireTTL)
		locktest.AssertOnlyFences(t, s)
	})
}

// The renewals and the loss of a lease are reported to the call that holds it, not to the
// one that has opened the queue or asked for the grant.
func TestLeaseIsReportedToItsHolder(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		holder, calls := queueUp(t, s, 3, mode...)
		calls[0].Cancel()
		holder.Unlock()
		calls[1].Succeeds()
		wantRelease(t, calls[1].lock, nil)
		calls[2].Succeeds()
		for _, c := range calls {
			c.events.Take()
		}
		time.Sleep(acquireTTL/3 + batchDelay)
		s.Do("DEL", locktest.Key)
		<-calls[2].lock.Context().Done()
		s.WaitIdle()
		calls[2].events.Want(t, "renewed, lost")
		locktest.Contains(t, calls[2].log.String(), "lease lost while")
		for _, c := range calls[:2] {
			c.events.Want(t, "")
			if c.log.String() != "" {
				t.Errorf("an earlier call has logged %q", c.log.String())
			}
		}
	})
}

// A queue keeps nothing of its calls once they have ended, while the client stays in use.
func TestPromiseQueuesOfAcquireAreDropped(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
		other, err := warlock.Acquire(t.Context(), client, "other", acquireTTL)
		holder.Lock()
		var observers []weak.Pointer[locktest.Recorder]
		var calls []<-chan error
		for i := range 4 {
			events := new(locktest.Recorder)
			observers = append(observers, weak.Make(events))
			u := useAcquire(client, append(mode, warlock.WithObserver(events))...)
			wait := time.Duration(1+2*i) * time.Second
			calls = append(calls, locktest.Go(func() error { return callWithin(wait, u.once) }))
			s.WaitIdle()
		}
		mustMatch(t, <-calls[0], context.DeadlineExceeded)
		holder.Unlock()
		if err := errors.Join(err, <-calls[1], <-calls[2], <-calls[3]); err != nil {
			t.Fatal(err)
		}
		wantRelease(t, mustAcquire(t, client), nil) // replaces the last request's logger
		time.Sleep(time.Minute)
		runtime.GC()
		for i, o := range observers {
			if o.Value() != nil {
				t.Errorf("the observer of call %d is still in memory", i)
			}
		}
		wantRelease(t, other, nil)
	})
}

// Readers that have waited together get the lock together, although a writer has queued behind
// their place. A reader that comes later waits for that writer.
func TestReadersOfAcquireShareAPlace(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
		read := func() *acquirer { return beginAcquire(t, client, "", warlock.WithShared()) }
		holder.Lock()
		readers := []*acquirer{read(), read(), read()}
		writer := beginAcquire(t, s.Client(), "")
		holder.Unlock()
		for _, r := range readers {
			r.Succeeds()
		}
		late := read()
		for _, r := range readers {
			writer.Blocked()
			wantRelease(t, r.lock, nil)
		}
		writer.Succeeds()
		late.Blocked()
		wantRelease(t, writer.lock, nil)
		late.Succeeds()
	})
}

// A writer passes none of the readers that waited before it, however quickly they finish.
func TestPromiseReadersOfAcquireKeepTheirOrder(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const readers = 20
		holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
		read := useAcquire(client, warlock.WithShared())
		holder.Lock()
		var served atomic.Int64
		for range readers {
			locktest.Begin(t, func(ctx context.Context) error {
				return read(ctx, func(heldLease) { served.Add(1) })
			})
		}
		time.Sleep(time.Microsecond) // positions are times
		writer := beginAcquire(t, s.Client(), "")
		client.AddHook(redistest.BeforeScript(func(cmd redis.Cmder) {
			if !isRelease(cmd) {
				time.Sleep(farTrip)
			}
		}))
		holder.Unlock()
		writer.SucceedsAfter(0, time.Second)
		if served.Load() != readers {
			t.Errorf("the writer has passed %d readers", readers-served.Load())
		}
	})
}

// The first reader's release waits for the requests of the readers that waited with it, so that no
// writer passes them. But it does not wait long for one that hangs.
func TestReleaseOfTheFirstReader(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const hangs = 2 * time.Second
		holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
		holder.Lock()
		first := beginAcquire(t, client, "", warlock.WithShared())
		beginAcquire(t, client, "", warlock.WithShared())
		var hung atomic.Bool
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
			if !hung.Swap(true) {
				time.Sleep(hangs)
			}
		}))
		holder.Unlock()
		first.Succeeds()
		release := locktest.Begin(t, first.lock.Release)
		mustMatch(t, first.lock.Context().Err(), context.Canceled)
		release.SucceedsAfter(time.Millisecond, 500*time.Millisecond)
		time.Sleep(hangs)
	})
}

// Two readers have waited in one place, with a writer behind them. While the second one's own
// request is in flight, a new reader comes. That does not cost the second reader its position.
func TestReaderKeepsItsPositionBesideANewOne(t *testing.T) {
	shared := warlock.WithShared()
	for name, newReader := range map[string]func(*testing.T, *redistest.Server, *redis.Client){
		"the new one gives up": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
			beginAcquire(t, client, "", shared).Cancel()
		},
		"both requests fail": func(t *testing.T, s *redistest.Server, client *redis.Client) {
			s.Link.SetError("LOADING Redis is loading the dataset in memory")
			beginAcquire(t, client, "", shared)
			time.Sleep(5 * farTrip)
			s.Link.SetError("")
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, client := mutexOf(s.Client()), s.Client()
				client.AddHook(redistest.NoPoolChecks)
				holder.Lock()
				first, second := beginAcquire(t, client, "", shared), beginAcquire(t, client, "", shared)
				time.Sleep(time.Microsecond) // positions are times
				beginAcquire(t, s.Client(), "")
				var delayed atomic.Bool
				client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
					if !delayed.Swap(true) {
						time.Sleep(farTrip)
					}
				}))
				holder.Unlock()
				first.Succeeds()
				newReader(t, s, client)
				second.SucceedsAfter(0, acquireTTL/3)
			})
		})
	}
}
