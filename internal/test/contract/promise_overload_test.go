package contract_test

import (
	"context"
	"errors"
	"fmt"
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

// In these tests a key gets more requests than it can serve, or its waiters give up together.

// waysToLock return the call with which the process that has a client uses the key.
var waysToLock = map[string]func(*redis.Client) use{
	"Mutex": func(c *redis.Client) use { return useDo(mutexOf(c).Do) },
	"Mutex per request": func(c *redis.Client) use {
		return func(ctx context.Context, fn func(heldLease)) error {
			return useDo(mutexOf(c).Do)(ctx, fn)
		}
	},
	"Semaphore": func(c *redis.Client) use {
		return useDo(warlock.NewSemaphore(c, locktest.Key, 2, time.Minute).Do)
	},
	"Acquire":        func(c *redis.Client) use { return useAcquire(c) },
	"Acquire shared": func(c *redis.Client) use { return useAcquire(c, warlock.WithShared()) },
}

const (
	overloadTrip = 2 * time.Millisecond
	overloadWork = 10 * time.Millisecond
	overloadWait = 60 * time.Millisecond
	overloadTime = 300 * time.Millisecond
)

// A fleet is processes that use one key in the same way.
type fleet struct {
	way                string
	processes, holders int
}

// At 10 times its capacity, a key serves at least 80 % of what it serves at its capacity.
// Those that it does not serve hear that it is busy, and it is free when the last has returned.
func TestPromiseOverloadDoesNotStopAKey(t *testing.T) {
	for name, f := range redistest.Sample(map[string]fleet{
		"shared queues":             {"Mutex", 2, 1},
		"shared permits":            {"Semaphore", 2, 2},
		"a place for each call":     {"Mutex per request", 2, 1},
		"many processes":            {"Acquire", 100, 1},
		"permits of many processes": {"Semaphore", 200, 2},
	}, "shared queues", "a place for each call") {
		t.Run(name, func(t *testing.T) {
			capacity := f.holders * int(overloadTime/overloadWork)
			normal, overloaded := f.serve(t, capacity), f.serve(t, 10*capacity)
			t.Logf("served %d at capacity, and %d at 10 times that", normal, overloaded)
			if 10*overloaded < 8*normal || normal < capacity/2 {
				t.Errorf("served %d of %d at capacity, and %d at 10 times that", normal, capacity, overloaded)
			}
		})
	}
}

// serve makes that many calls within overloadTime, from each process in turn. It returns how many
// were served once the queues had had time to fill.
func (f fleet) serve(t *testing.T, calls int) int {
	var served, inside atomic.Int64
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Link.SetDelay(overloadTrip / 2)
		var uses []use
		for range min(f.processes, calls) {
			client := s.Client()
			learnPrefix(t, client)
			uses = append(uses, waysToLock[f.way](client))
		}
		start := time.Now()
		work := func(heldLease) {
			defer inside.Add(-1)
			if n := inside.Add(1); n > int64(f.holders) {
				t.Errorf("%d hold the lock", n)
			}
			if d := time.Since(start); d > overloadWait && d <= overloadTime {
				served.Add(1)
			}
			time.Sleep(overloadWork)
		}
		var group sync.WaitGroup
		for i := range calls {
			group.Go(func() { uses[i%len(uses)].orBusy(t, work) })
			time.Sleep(overloadTime/time.Duration(calls) + 1) // so that no two events coincide
		}
		group.Wait()
		time.Sleep(2 * overloadTrip) // the release of a grant that came as the last call left
		locktest.AssertOnlyFences(t, s)
	})
	return int(served.Load())
}

// orBusy waits for overloadWait. The only error that it allows is that of a busy lock.
func (u use) orBusy(t *testing.T, work func(heldLease)) {
	err := callWithin(overloadWait, func(ctx context.Context) error { return u(ctx, work) })
	busy := errors.Is(err, context.DeadlineExceeded) && errors.As(err, new(*warlock.BusyError))
	if err != nil && (!busy || errors.Is(err, warlock.ErrUnavailable)) {
		t.Errorf("%v, want the error of a busy lock", err)
	}
}

// All waiters of a distant process give up just as the holder unlocks. The process exits as soon
// as they have returned, which takes a few round trips, and leaves the lock free.
func TestPromiseWaitersThatGaveUpBlockNobody(t *testing.T) {
	for _, n := range redistest.SampleFirst(30, min(lockCount(), 2000)) {
		for name, way := range waysToLock {
			t.Run(fmt.Sprint(name, ", ", n, " waiters"), func(t *testing.T) {
				redistest.AllowPoolWaits(t)
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					holder, far := locktest.NewMutex(s, locktest.LongTTL), new(redistest.Link)
					holder.Lock()
					far.SetDelay(farTrip / 2)
					u, ctx := way(far.Client(s)), canceledIn(t, 3*time.Second)
					var waiters []<-chan error
					for range n {
						waiters = append(waiters, goCall(ctx, u.once))
					}
					<-ctx.Done()
					canceled := time.Now()
					holder.Unlock()
					for _, w := range waiters {
						wantOnly(t, <-w, context.Canceled)
					}
					far.Down()
					if time.Since(canceled) > 8*farTrip {
						t.Errorf("the waiters returned after %v", time.Since(canceled))
					}
					locktest.AssertOnlyFences(t, s)
				})
			})
		}
	}
}

// A call gives up during its first request. Earlier calls have shown that Redis is far away,
// so it waits for the reply, and then for the release.
func TestGivingUpFarFromRedis(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		const trip = 4 * farTrip
		far := new(redistest.Link)
		client := far.Client(s)
		wantRelease(t, mustAcquire(t, client, mode...), nil) // connects, and loads the scripts
		far.SetDelay(trip / 2)
		wantRelease(t, mustAcquire(t, client, mode...), nil)
		err := callWithin(time.Millisecond, func(ctx context.Context) error {
			_, err := warlock.Acquire(ctx, client, locktest.Key, acquireTTL, mode...)
			return err
		})
		mustMatch(t, err, context.DeadlineExceeded)
		far.Down()
		time.Sleep(trip)
		locktest.AssertOnlyFences(t, s)
	})
}

// In the remaining tests the lock becomes free shortly before the first waiter gives up.

const placeWait = time.Second

// A line is a holder, a waiter, and a rival without a time limit behind it.
type line struct {
	holder, rival *warlock.Mutex
	first, second *locktest.Pending
	start         time.Time
}

func lineUp(t *testing.T, s *redistest.Server, wait func(context.Context) error) line {
	l := line{holder: locktest.NewMutex(s, locktest.LongTTL), start: time.Now()}
	l.holder.Lock()
	l.first = locktest.Begin(t, wait)
	for s.Do("ZCARD", locktest.Queue) != int64(1) {
		time.Sleep(time.Millisecond)
		l.first.Blocked()
	}
	time.Sleep(time.Microsecond) // positions are times
	l.rival = locktest.NewMutex(s, locktest.LongTTL)
	l.second = locktest.Begin(t, l.rival.LockContext)
	return l
}

// unlockAt frees the lock when the waiter has waited for d.
func (l line) unlockAt(d time.Duration) {
	time.Sleep(d - time.Since(l.start))
	l.holder.Unlock()
}

func limitedTo(d time.Duration, lock func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, d)
		defer cancel()
		return lock(ctx)
	}
}

// subscribedClient returns a client that is a round trip away, and waits for another key.
func subscribedClient(t *testing.T, s *redistest.Server, trip time.Duration) *redis.Client {
	far := new(redistest.Link)
	far.SetDelay(trip / 2)
	client := far.Client(s)
	warlock.NewMutex(s.Client(), "other", time.Hour).Lock()
	locktest.Begin(t, warlock.NewMutex(client, "other", time.Hour).LockContext)
	time.Sleep(30 * trip)
	return client
}

// A waiter is passed over for at most the last quarter of its wait, and at most 500 ms.
func TestPromiseAWaiterKeepsItsTurnUntilTheMargin(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ trip, wait, margin time.Duration }{
		{20 * ms, 200 * ms, 50 * ms},
		{20 * ms, 80 * ms, 20 * ms},
		{200 * ms, 3 * time.Second, 500 * ms},
	} {
		t.Run(fmt.Sprint(c.wait), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				l := lineUp(t, s, limitedTo(c.wait, mutexOf(subscribedClient(t, s, c.trip)).LockContext))
				l.unlockAt(c.trip/2 + c.wait - c.margin - ms)
				l.first.SucceedsAfter(c.trip/2, c.trip/2)
			})
		})
	}
}

// A waiter is passed over just before it gives up, but still gets a lock that nobody else wants.
func TestPromiseALeavingWaiterGoesLast(t *testing.T) {
	for name, c := range map[string]struct{ timeout, maxWait time.Duration }{
		"deadline": {placeWait, time.Hour}, "WithMaxWait": {time.Hour, placeWait},
	} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
				lock := newLock(s.Client(), warlock.WithMaxWait(c.maxWait)).lock
				l := lineUp(t, s, limitedTo(c.timeout, lock))
				l.unlockAt(placeWait - time.Millisecond)
				l.second.Succeeds()
				l.first.Blocked()
				l.rival.Unlock()
				l.first.Succeeds()
			})
		})
	}
}

// A later waiter keeps the position, whether it joins early or at the last moment.
func TestPromiseAnInheritedPlaceIsExtended(t *testing.T) {
	for _, joins := range []time.Duration{placeWait / 2, placeWait - time.Millisecond} {
		for _, wait := range redistest.SampleFirst(placeWait, 0) {
			t.Run(fmt.Sprint(joins, wait), func(t *testing.T) {
				eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
					lock := newLock(s.Client()).lock
					l := lineUp(t, s, limitedTo(placeWait, lock))
					time.Sleep(joins)
					if wait > 0 {
						lock = limitedTo(wait, lock)
					}
					heir := locktest.Begin(t, lock)
					l.unlockAt(placeWait + placeWait/4)
					heir.Succeeds()
					l.second.Cancel()
				})
			})
		}
	}
}

// A later waiter with less time does not shorten the place of an earlier one.
func TestAPlaceLastsAsLongAsItsLongestWait(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		lock := newLock(s.Client(), warlock.WithRetry(0, placeWait/8)).lock
		l := lineUp(t, s, limitedTo(2*placeWait, lock))
		locktest.Begin(t, limitedTo(placeWait, lock))
		l.unlockAt(placeWait - time.Millisecond)
		l.first.Succeeds()
	})
}

// A stream that outlasts the TTL keeps its turn.
func TestAStreamOfWaitsRefreshesItsPlace(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 6 * placeWait
		lock := limitedTo(placeWait, warlock.NewMutex(s.Client(), locktest.Key, ttl).LockContext)
		l := lineUp(t, s, lock)
		for time.Since(l.start) < 2*ttl {
			time.Sleep(placeWait / 3)
			locktest.Begin(t, lock)
		}
		l.holder.Unlock()
		l.second.Blocked()
	})
}

// When a stream of calls stops, its place is passed over at the end of the last wait.
func TestPromiseAPlaceExpiresAfterItsLastCall(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		const wait = 10 * farTrip
		lock := limitedTo(wait, newLock(subscribedClient(t, s, farTrip)).lock)
		l := lineUp(t, s, lock)
		for range 6 {
			time.Sleep(4 * farTrip)
			locktest.Begin(t, lock)
		}
		time.Sleep(wait - farTrip*3/4)
		l.holder.Unlock()
		l.second.Succeeds()
		time.Sleep(time.Second)
	})
}

// A place expires even if its withdrawal cannot reach Redis.
func TestAPlaceExpiresByItself(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		link := new(redistest.Link)
		l := lineUp(t, s, limitedTo(placeWait, newLock(link.Client(s)).lock))
		link.Freeze()
		defer link.Thaw()
		l.second.Cancel()
		l.unlockAt(placeWait + 5*time.Millisecond)
		locktest.AssertOnlyFences(t, s)
	})
}

// A waiter that has missed its notification looks for its grant once more before it gives up.
func TestLastPollOfAWaiter(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		link := new(redistest.Link)
		lock := newLock(link.Client(s), warlock.WithRetry(0, time.Hour)).lock
		l := lineUp(t, s, limitedTo(placeWait, lock))
		link.DropMessages(true)
		l.unlockAt(placeWait / 2)
		l.first.SucceedsAfter(0, placeWait/2)
	})
}

// On a fake clock, WithMaxWait does not end while the server's time passes.
func TestAFakeClockExpiresNoPlace(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		fake := warlock.WithClock(clockwork.NewFakeClock())
		l := lineUp(t, s, newLock(s.Client(), fake, warlock.WithMaxWait(placeWait)).lock)
		l.unlockAt(2 * placeWait)
		l.first.Succeeds()
	})
}
