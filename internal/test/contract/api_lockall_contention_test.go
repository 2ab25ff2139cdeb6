package contract_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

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
	for name, limit := range leaseLimits(ttl) {
		for _, slow := range ids {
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
					// One pass through the slow queue, and two through each of the others.
					ctx, cancel := context.WithTimeout(t.Context(), 3*long+2*2*2*short)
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
	for _, limits := range [][]string{
		{"renewed", "renewed", "renewed"},
		{"WithoutRenewal", "WithoutRenewal", "WithoutRenewal"},
		{"WithMaxHold", "WithMaxHold", "WithMaxHold"},
		{"renewed", "WithoutRenewal", "WithMaxHold"},
	} {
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

// Calls that begin together do not wait for each other's batches.
func TestDoAllCallsThatBeginTogether(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		k := locktest.NewKeyed(s, locktest.LongTTL)
		ids := numberedIDs(10)
		random := rand.New(rand.NewPCG(1, 2))
		start := time.Now()
		for range 20 {
			var calls sync.WaitGroup
			for range 8 {
				random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
				own := slices.Clone(ids[:4])
				calls.Go(func() {
					if err := k.DoAll(t.Context(), own, noWork); err != nil {
						t.Error(err)
					}
				})
			}
			calls.Wait()
		}
		if stalled := time.Since(start); stalled > 0 {
			t.Errorf("the calls stalled for %v", stalled)
		}
	})
}

// While one ID waits for another call's request, the other IDs are sent at once, in one batch.
func TestLockAllBehindAnotherRequest(t *testing.T) {
	for _, timeout := range []time.Duration{time.Second / 4, time.Minute} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client()
			k := keyedOf(client)
			ids := numberedIDs(10)
			for range 2 { // loads the scripts
				mustMatch(t, k.DoAll(t.Context(), ids, noWork), nil)
				time.Sleep(time.Millisecond) // a merged script skips a fence of the same instant
			}
			cacheScripts(t, s)
			redistest.FillPools(t, client, 1, 1) // so that a lone request is not pipelined
			pause := newScriptPause(client)
			pause.armed.Store(true)
			other := locktest.Go(func() error { return k.Do(t.Context(), locktest.ID, noWork) })
			locktest.Wait(t, pause.reached, "the other request is in flight")
			trips := locktest.CountTrips(client)
			all := goCall(deadlineIn(t, timeout), lockAllCall(k, append(ids, locktest.ID)...))
			s.WaitIdle()
			isFree := func(id string) bool { return k.Lease(id) == nil }
			if free := slices.IndexFunc(ids, isFree); free >= 0 || trips.Load() != 1 {
				t.Errorf("after %d round trips, the first free ID has index %d", trips.Load(), free)
			}
			close(pause.resume)
			succeedsAtOnce(t, s, other, "Do returns")
			succeedsAtOnce(t, s, all, "LockAll returns")
		})
	}
}
