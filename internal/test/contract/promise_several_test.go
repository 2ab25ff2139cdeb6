package contract_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are for promise 18: several IDs are one call.

// startCollecting starts a LockAll of "a" and "b", which holder has, and lets it get "a" after so
// long that it keeps that for keep.
func startCollecting(
	t *testing.T, s *redistest.Server, k *warlock.Keyed, keep time.Duration,
) (call *locktest.Pending, holder *warlock.Keyed) {
	t.Helper()
	holder = locktest.NewKeyed(s, locktest.LongTTL)
	lockEach(holder, []string{"a", "b"})
	call = locktest.Begin(t, lockAllCall(k, "a", "b"))
	time.Sleep(256 * keep)
	holder.Unlock("a")
	wantTaken(t, s, "a")
	call.Blocked()
	return call, holder
}

// wantKept checks that id stays locked on the server for exactly d.
func wantKept(t *testing.T, s *redistest.Server, id string, d time.Duration) {
	t.Helper()
	time.Sleep(d - time.Nanosecond)
	wantTaken(t, s, id)
	time.Sleep(time.Nanosecond)
	wantFree(t, s, id)
}

// During its first wait a call holds nothing, and it keeps its place in the queue.
func TestPromiseWaitingLockAllBlocksNothing(t *testing.T) {
	for name, limit := range leaseLimits(locktest.LongTTL) {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				k := locktest.NewKeyed(s, locktest.LongTTL, limit...)
				holder := locktest.NewKeyed(s, locktest.LongTTL)
				holder.Lock("b")
				call := locktest.Begin(t, lockAllCall(k, "c", "b", "a"))
				wantFree(t, s, "a", "c")
				for _, other := range []*warlock.Keyed{k, holder} {
					mustMatch(t, other.WithMaxWait(0).DoAll(t.Context(), []string{"a", "c"}, noWork), nil)
				}
				later := locktest.Begin(t, lockAllCall(locktest.NewKeyed(s, locktest.LongTTL), "b"))
				time.Sleep(time.Minute)
				holder.Unlock("b")
				call.Succeeds()
				wantHeld(t, s, k, "a", "b", "c")
				later.Cancel()
			})
		})
	}
}

// A call keeps an ID for 1/256 of the time that it had waited, and next for twice that share. It
// gives way sooner while it waits for an earlier ID.
func TestPromiseLockAllKeepsIDsForAShareOfItsWait(t *testing.T) {
	const keep = 100 * time.Millisecond
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		began, k := time.Now(), locktest.NewKeyed(s, locktest.LongTTL)
		call, holder := startCollecting(t, s, k, keep)
		wantKept(t, s, "a", keep)

		holder.Lock("a")
		time.Sleep(512*keep - time.Since(began))
		holder.Unlock("b")
		wantKept(t, s, "b", 2*2*keep/4)

		holder.Lock("b")
		time.Sleep(768*keep - time.Since(began))
		holder.Unlock("a")
		time.Sleep(4*3*keep - time.Nanosecond)
		lease := s.Get("invoice:a")
		holder.Unlock("b")
		call.Succeeds()
		if k.Lease("a").ID() != lease {
			t.Errorf("the call has not kept %q", lease)
		}
	})
}

// Calls for the same IDs take turns, instead of passing the IDs back and forth.
func TestPromiseCallsForTheSameIDsTakeTurns(t *testing.T) {
	const trip, work, calls = 10 * time.Millisecond, 10 * time.Millisecond, 10
	for _, callers := range []time.Duration{2, 4} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(trip / 2)
			began := time.Now()
			var workers sync.WaitGroup
			for range callers {
				k := locktest.NewKeyed(s, locktest.LongTTL)
				workers.Go(func() {
					for range calls {
						holdAll(t, k, make([]atomic.Int64, 2), []int{0, 1}, work)
					}
				})
			}
			workers.Wait()
			if turn := time.Since(began) / (callers * calls); turn > work+5*trip {
				t.Errorf("with %d callers, a turn takes %v", callers, turn)
			}
		})
	}
}

// A master that does not answer blocks the IDs on another for only a second.
func TestPromiseFrozenMasterDoesNotSpread(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		lower := new(redistest.Link)
		k := warlock.NewKeyed(splitClient(t, s, lower), locktest.Prefix, locktest.LongTTL)
		ids := numberedIDs(10)
		warmUp(t, s, k, ids)
		lower.Freeze()
		call := locktest.Begin(t, lockAllCall(k, ids...))
		taken := slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
			return s.Get(locktest.Prefix+id) == ""
		})
		if len(taken) == 0 || len(taken) == len(ids) {
			t.Fatalf("the call has %q, want only some IDs", taken)
		}
		time.Sleep(time.Second)
		wantFree(t, s, taken...)
		lower.Thaw()
		call.SucceedsAfter(0, maxPoll)
		wantHeld(t, s, k, ids...)
	})
}

// A slow master delays a call only by its own reply, although the call gives the other IDs back.
func TestLockAllWithASlowMaster(t *testing.T) {
	const trip = 2 * time.Second
	for _, retry := range [][]warlock.Option{nil, {warlock.WithRetry(1, time.Second)}} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			slow, ids := new(redistest.Link), numberedIDs(10)
			k := warlock.NewKeyed(splitClient(t, s, slow), locktest.Prefix, locktest.LongTTL, retry...)
			warmUp(t, s, k, ids)
			slow.SetDelay(trip / 2)
			steps := time.Duration(1 + len(retry)) // a try takes its first ID alone
			locktest.Begin(t, lockAllCall(k, ids...)).SucceedsAfter(trip, steps*trip)
			wantHeld(t, s, k, ids...)
		})
	}
}

// One slow reply does not make a call keep its IDs for long.
func TestLockAllAfterAStall(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k, holder := locktest.NewKeyed(s, locktest.LongTTL), locktest.NewKeyed(s, locktest.LongTTL)
		lockEach(holder, []string{"a", "b"})
		call := locktest.Begin(t, lockAllCall(k, "a", "b"))
		s.Link.SetDelay(time.Second)
		k.Lock("other")
		s.Link.SetDelay(0)
		holder.Unlock("a")
		wantKept(t, s, "a", 200*time.Millisecond)
		call.Cancel()
	})
}

// On one server, an attempt that has some IDs outlasts a stall.
func TestAttemptOfLockAllOutlastsAStall(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithRetry(1, time.Second))
		warmUp(t, s, k, []string{"a", "b"})
		s.Link.SetDelay(farTrip / 2)
		call := locktest.Begin(t, lockAllCall(k, "a", "b"))
		time.Sleep(farTrip - time.Millisecond) // the reply for the first ID is on its way
		s.Link.SetDelay(time.Second)
		call.SucceedsAfter(2*time.Second, 2*time.Second+farTrip)
	})
}

// A lease that is not renewed is kept for at most a third of its TTL.
func TestLockAllKeepsLimitedLeasesFresh(t *testing.T) {
	const ttl = 9 * time.Second
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		call, _ := startCollecting(t, s, locktest.NewKeyed(s, ttl, warlock.WithoutRenewal()), ttl/2)
		wantKept(t, s, "a", ttl/3)
		call.Cancel()
	})
}

// A call with limited attempts makes that many in all, and holds nothing between them.
func TestLockAllWithRetry(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		events, holder := new(locktest.Recorder), locktest.NewKeyed(s, locktest.LongTTL)
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithRetry(3, time.Second),
			warlock.WithObserver(events))
		lockEach(holder, []string{"b", "c"})
		done := goCall(t.Context(), lockAllCall(k, "a", "b", "c"))
		wantFree(t, s, "a")
		holder.Unlock("b")
		err := locktest.WaitExactly(t, 2*time.Second, done, "the call returns")
		wantOnly(t, err, warlock.ErrNotAcquired)
		locktest.Contains(t, err.Error(), "3 attempts", `"invoice:c"`)
		events.Want(t, "waiting, not acquired")
		wantFree(t, s, "a", "b")
	})
}

// An ID that a call has collected is no other call's to see or to unlock.
func TestPromiseCollectedIDsBelongToNobody(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		call, holder := startCollecting(t, s, k, time.Second)
		if k.Lease("a") != nil || k.TryLock("a") {
			t.Error("the collected ID has a lease, or can be locked")
		}
		mustMatch(t, k.UnlockContext(t.Context(), "a"), warlock.ErrNotHeld)
		holder.Unlock("b")
		call.Succeeds()
		wantHeld(t, s, k, "a", "b")
	})
}

// A call emits the same events however often it has given its IDs back.
func TestPromiseLockAllHasOneOutcome(t *testing.T) {
	const ttl = 3 * time.Second // so a collected ID is renewed
	for _, succeeds := range []bool{true, false} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			began, events := time.Now(), new(locktest.Recorder)
			k := locktest.NewKeyed(s, ttl, warlock.WithObserver(events))
			call, holder := startCollecting(t, s, k, ttl/2)
			time.Sleep(ttl)
			if e := events.Want(t, "waiting")[0]; e.Key != "invoice:a" {
				t.Errorf("the call waits for %s", e.Key)
			}
			var got []string
			want := []string{"invoice:a true", "invoice:b false"}
			if succeeds {
				holder.Unlock("b")
				call.Succeeds()
				events := events.Want(t, "acquired by free, acquired by queued")
				got = describeWaits(t, events, time.Since(began))
			} else {
				waited := time.Since(began)
				call.Cancel()
				got, want = describeWaits(t, events.Want(t, "not acquired"), waited), []string{"invoice:b true"}
			}
			if !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

// describeWaits returns the Key and Waited of each event, whose Wait must be wait.
func describeWaits(t *testing.T, events []warlock.Event, wait time.Duration) (all []string) {
	for _, e := range events {
		all = append(all, fmt.Sprint(e.Key, " ", e.Waited))
		if e.Wait != wait {
			t.Errorf("%s has waited for %v, want %v", e.Key, e.Wait, wait)
		}
	}
	return all
}

// A retained ID that a call takes and gives back is returned once, and is not retained again.
func TestLockAllOfARetainedID(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		events := new(locktest.Recorder)
		k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithRetention(time.Minute),
			warlock.WithObserver(events))
		for s.Get("invoice:a") == "" {
			mustMatch(t, k.Do(t.Context(), "a", noWork), nil)
			s.WaitIdle()
		}
		events.Take()
		locktest.NewKeyed(s, locktest.LongTTL).Lock("b")
		wantOnly(t, lockAllCall(k.WithMaxWait(0), "a", "b")(t.Context()), warlock.ErrNotAcquired)
		events.Want(t, "returned, not acquired")
		wantFree(t, s, "a")
	})
}

// The loss of a collected ID is no incident. Other calls can have it, and the call takes it again.
func TestPromiseLockAllTakesALostIDAgain(t *testing.T) {
	const ttl = 3 * time.Second
	for name, lose := range map[string]func(*redistest.Server){
		"deleted": func(s *redistest.Server) {
			s.Do("DEL", "invoice:a")
			time.Sleep(ttl/3 + batchDelay)
		},
		"expired": func(s *redistest.Server) {
			s.Link.Freeze()
			time.Sleep(ttl)
			s.Link.Thaw()
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				events, log := new(locktest.Recorder), new(redistest.Log)
				k := locktest.NewKeyed(s, ttl, warlock.WithObserver(events), warlock.WithLogger(log.Logger()))
				call, holder := startCollecting(t, s, k, 2*ttl)
				lose(s)
				s.WaitIdle()
				events.Want(t, "waiting")
				mustMatch(t, k.WithMaxWait(0).Do(t.Context(), "a", noWork), nil)
				holder.Unlock("b")
				call.SucceedsAfter(0, maxPoll)
				wantHeld(t, s, k, "a", "b")
				if text := log.String(); strings.Contains(text, "lease") || strings.Contains(text, "renewal") {
					t.Errorf("the log is:\n%s", text)
				}
			})
		})
	}
}

// Calls that wait behind a collected ID do not suspect that its holder is stuck.
func TestNoWarningBehindACollectedID(t *testing.T) {
	const ttl = time.Second
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		k := locktest.NewKeyed(s, ttl, warlock.WithLogger(log.Logger()))
		call, _ := startCollecting(t, s, k, 2*ttl+ttl/2)
		locktest.Begin(t, lockAllCall(k, "a")).SucceedsAfter(2*ttl+ttl/2, 2*ttl+ttl/2)
		call.Cancel()
		if log.String() != "" {
			t.Errorf("the log is:\n%s", log)
		}
	})
}

// The minimum hold of each ID starts once the call has all, and outlasts a crash only then.
func TestPromiseMinHoldStartsWithAllIDs(t *testing.T) {
	const ttl, keep = 3 * time.Second, 500 * time.Millisecond
	for _, hold := range []time.Duration{ttl - time.Millisecond, 10 * ttl} {
		for _, crashes := range []bool{false, true} {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				k := warlock.NewKeyed(client, locktest.Prefix, ttl, warlock.WithMinHold(hold), silently)
				call, holder := startCollecting(t, s, k, keep)
				time.Sleep(keep / 2)
				if left := s.TTL("invoice:a"); left > ttl {
					t.Errorf("the collected ID would outlast a crash by %v", left)
				}
				holder.Unlock("b")
				call.Succeeds()
				if crashes {
					_ = client.Close()
				} else {
					k.Unlock("a")
					k.Unlock("b")
				}
				for _, key := range []string{"invoice:a", "invoice:b"} {
					if left := s.TTL(key); left < hold || left > max(hold, ttl) {
						t.Errorf("%s stays locked for %v, want %v", key, left, hold)
					}
				}
			})
		}
	}
}

// A call that cannot extend its keys to the minimum hold backs off, and keeps no ID meanwhile.
func TestLockAllRetriesItsMinHold(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var failures atomic.Int64
		began, client := time.Now(), s.Client(failFast)
		fail := func(cmds ...redis.Cmder) (err error) {
			for _, cmd := range cmds {
				if redistest.IsRenewal(cmd) && time.Since(began) < time.Second && failures.Add(1) < 1000 {
					err = errors.New("the hook is over its quota")
					cmd.SetErr(err)
				}
			}
			return err
		}
		client.AddHook(redistest.Hook{
			Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
				return cmp.Or(next(ctx, cmds), fail(cmds...))
			},
		})
		k := warlock.NewKeyed(client, locktest.Prefix, minHold/3, warlock.WithMinHold(minHold), silently)
		call := locktest.Begin(t, lockAllCall(k, "a", "b"))
		wantFree(t, s, "a", "b")
		call.SucceedsAfter(time.Second, time.Second+maxPoll)
		if n := failures.Load(); n > 100 || s.TTL("invoice:a") != minHold {
			t.Errorf("after %d failures, the key stays locked for %v", n, s.TTL("invoice:a"))
		}
	})
}

// A single call that inherits the request of a call for several still gets its minimum hold.
func TestMinHoldOfACallBehindLockAll(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, minHold/3, warlock.WithMinHold(minHold))
		warmUp(t, s, k, []string{"1", "2"})
		s.Link.SetDelay(farTrip / 2)
		all := locktest.Begin(t, lockAllCall(k, "a", "b"))
		single := locktest.Begin(t, func(ctx context.Context) error { return k.LockContext(ctx, "a") })
		all.Interrupt()
		single.SucceedsAfter(2*farTrip, 4*farTrip)
		if left := s.TTL("invoice:a"); left < minHold-farTrip {
			t.Errorf("the key stays locked for %v, want %v", left, minHold)
		}
	})
}

// A call that has found an ID busy says so, whichever step its deadline interrupts.
func TestPromiseLockAllExplainsItsDeadline(t *testing.T) {
	for deadline := farTrip + farTrip/2; deadline < 10*farTrip; deadline += farTrip {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			k := locktest.NewKeyed(s, locktest.LongTTL)
			warmUp(t, s, k, []string{"1"})
			s.Do("SET", locktest.Key, foreignID, "PX", (5 * farTrip).Milliseconds())
			s.Do("SET", "invoice:z", foreignID, "PX", locktest.LongTTL.Milliseconds())
			s.Link.SetDelay(farTrip / 2)
			err := callWithin(deadline, lockAllCall(k, "1", locktest.ID, "z"))
			wantOnly(t, err, context.DeadlineExceeded, warlock.ErrNotAcquired)
			if _, ok := errors.AsType[*warlock.BusyError](err); !ok {
				t.Errorf("after %v, the error names no holder: %v", deadline, err)
			}
		})
	}
}

// If the server hangs, LockAll returns within a second after its context ends. Its locks and its
// place in the queue are gone as soon as the server resumes.
func TestPromiseLockAllEndsWithItsContext(t *testing.T) {
	for _, hangs := range []string{"after the first attempt", "during the wait"} {
		t.Run(hangs, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				k := locktest.NewKeyed(s, locktest.LongTTL)
				call, holder := startCollecting(t, s, k, time.Second)
				if hangs == "after the first attempt" {
					call.Cancel()
					s.Link.InjectFaults(func(int) redistest.Fault {
						if s.Get("invoice:a") != "" {
							s.Pause()
						}
						return redistest.NoFault
					})
					call = locktest.Begin(t, lockAllCall(k, "a", "b"))
					s.Link.InjectFaults(nil)
				}
				wantTaken(t, s, "a")
				s.Pause()
				call.Interrupt()
				time.Sleep(time.Second)
				if !call.Returned() {
					t.Error("the call has not returned")
				}
				s.Resume()
				wantFree(t, s, "a")
				holder.Unlock("b")
				locktest.AssertUnused(t, k)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// leaseLimits returns options under which a lease lasts forever, one TTL, or two.
func leaseLimits(ttl time.Duration) map[string][]warlock.Option {
	return map[string][]warlock.Option{
		"renewed":        nil,
		"WithoutRenewal": {warlock.WithoutRenewal()},
		"WithMaxHold":    {warlock.WithMaxHold(ttl)},
	}
}

// keepContended has n processes take turns on id, so that one is always waiting.
func keepContended(t *testing.T, s *redistest.Server, id string, n int, hold time.Duration) {
	var others sync.WaitGroup
	for range n {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		others.Go(func() {
			for k.LockContext(t.Context(), id) == nil {
				time.Sleep(hold)
				k.Unlock(id)
			}
		})
		s.WaitIdle()
	}
	t.Cleanup(others.Wait)
}

// LockAll succeeds on contended IDs even if the wait for one outlasts a lease.
func TestPromiseLockAllUnderContention(t *testing.T) {
	const ttl, long, short = 3 * time.Second, 1500 * time.Millisecond, 110 * time.Millisecond
	ids := []string{"a", "m", "z"}
	limits, positions := leaseLimits(ttl), map[string]string{"first": "a", "middle": "m", "last": "z"}
	for name, limit := range limits {
		for _, slow := range redistest.SampleFor(name, limits, positions) {
			t.Run(name+", "+slow, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					for _, id := range ids {
						if id == slow {
							keepContended(t, s, id, 3, long)
						} else {
							keepContended(t, s, id, 2, short)
						}
					}
					k := locktest.NewKeyed(s, ttl, limit...)
					// Three passes through the slow queue, and some through the others.
					ctx, cancel := context.WithTimeout(t.Context(), 3*3*long+8*2*short)
					defer cancel()
					unlock, err := k.LockAll(ctx, ids...)
					if err != nil {
						t.Fatal(err)
					}
					wantHeld(t, s, k, ids...)
					unlock()
					locktest.AssertUnused(t, k)
				})
			})
		}
	}
}

// LockAll calls exclude each other and do not deadlock, whatever the order of
// their IDs and the limits on their leases.
func TestPromiseLockAllDoesNotDeadlock(t *testing.T) {
	const ttl = time.Second
	for _, limits := range redistest.SampleFirst(
		[]string{"WithoutRenewal", "WithoutRenewal", "WithoutRenewal"},
		[]string{"renewed", "WithoutRenewal", "WithMaxHold"},
		[]string{"renewed", "renewed", "renewed"},
	) {
		t.Run(strings.Join(limits, ", "), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				var holders [4]atomic.Int64
				var workers sync.WaitGroup
				for i, limit := range limits {
					client := s.Client(func(o *redis.Options) { o.ContextTimeoutEnabled = i%2 == 0 })
					k := warlock.NewKeyed(client, locktest.Prefix, ttl, leaseLimits(ttl)[limit]...)
					defer locktest.AssertUnused(t, k)
					for j := range 3 {
						random := rand.New(rand.NewPCG(uint64(i), uint64(j)))
						workers.Go(func() {
							for range 4 {
								holdAll(t, k, holders[:], random.Perm(4)[:1+random.IntN(3)], ttl/10)
							}
						})
					}
				}
				workers.Wait()
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// holdAll holds the chosen IDs for d and checks that they have no other holder.
func holdAll(
	t *testing.T, k *warlock.Keyed, holders []atomic.Int64, chosen []int, d time.Duration,
) {
	var ids []string
	for _, i := range chosen {
		ids = append(ids, fmt.Sprint(i))
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := k.DoAll(ctx, ids, func(context.Context) error {
		for _, i := range chosen {
			if holders[i].Add(1) != 1 {
				t.Errorf("%d has two holders", i)
			}
			defer holders[i].Add(-1)
		}
		time.Sleep(d)
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// Calls that wait for each other finish although no time passes on their clock, and beside a
// program that keeps its IDs while it waits for later ones, as released versions do.
func TestPromiseLockAllBesideOrderedLocks(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		ids := []string{"a", "b", "c"}
		ordered := locktest.NewKeyed(s, locktest.LongTTL)
		var workers sync.WaitGroup
		for i := range 6 {
			k := locktest.NewKeyed(s, locktest.LongTTL, warlock.WithClock(clockwork.NewFakeClock()))
			workers.Go(func() {
				for range 5 {
					if i%3 > 0 {
						mustMatch(t, k.DoAll(deadlineIn(t, time.Minute), ids[i%2:], noWork), nil)
						continue
					}
					lockEach(ordered, ids)
					time.Sleep(time.Millisecond)
					for _, id := range ids {
						ordered.Unlock(id)
					}
				}
			})
		}
		workers.Wait()
	})
}
