package contract_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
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

// In these tests a key gets more requests than it can serve, or its waiters give up together.

// A wayToLock returns the call with which the process that has client uses the key.
type wayToLock func(client *redis.Client) use

func byAcquire(opts ...warlock.Option) wayToLock {
	return func(c *redis.Client) use { return useAcquire(c, opts...) }
}

func byMutexPerRequest(c *redis.Client) use {
	return func(ctx context.Context, fn func(heldLease)) error {
		return useDo(warlock.NewMutex(c, locktest.Key, wantedTTL).Do)(ctx, fn)
	}
}

func byOwnerPerRequest(c *redis.Client) use {
	var requests atomic.Int64
	return func(ctx context.Context, fn func(heldLease)) error {
		return useAcquire(c, warlock.WithOwner(fmt.Sprint(requests.Add(1))))(ctx, fn)
	}
}

var waysToLock = map[string]struct {
	way     wayToLock
	holders int // at once, or 0 for any number
}{
	"Mutex": {func(c *redis.Client) use {
		return useDo(warlock.NewMutex(c, locktest.Key, wantedTTL).Do)
	}, 1},
	"Keyed": {func(c *redis.Client) use {
		return useDo(locktest.KeyedWriteLocker(warlock.NewKeyed(c, locktest.Prefix, wantedTTL),
			locktest.ID).Do)
	}, 1},
	"Semaphore": {func(c *redis.Client) use {
		return useDo(warlock.NewSemaphore(c, locktest.Key, 2, wantedTTL).Do)
	}, 2},
	"Mutex per request":       {byMutexPerRequest, 1},
	"an owner per request":    {byOwnerPerRequest, 1},
	"Acquire":                 {byAcquire(), 1},
	"Acquire without renewal": {byAcquire(warlock.WithoutRenewal()), 1},
	"Acquire with a limit":    {byAcquire(warlock.WithLimit(2)), 2},
	"Acquire shared":          {byAcquire(warlock.WithShared()), 0},
}

const (
	overloadTrip = 2 * time.Millisecond
	overloadWork = 10 * time.Millisecond
	overloadWait = 100 * time.Millisecond
	overloadTime = 700 * time.Millisecond
)

// At 3 and 10 times its capacity, a key serves at least 80 % of what it serves at its capacity.
// Those that it does not serve hear that it is busy, and it is free when the last has returned.
func TestPromiseOverloadDoesNotStopAKey(t *testing.T) {
	for name, c := range redistest.Sample(waysToLock, "Mutex", "Semaphore") {
		sizes := []int{2}
		if name == "Acquire" || name == "Semaphore" {
			sizes = append(sizes, 300) // so many that each has one call at a time
		}
		for _, clients := range sizes {
			t.Run(fmt.Sprint(name, ", ", clients, " clients"), func(t *testing.T) {
				f := fleet{ways: [2]wayToLock{c.way, c.way}, clients: clients, holders: c.holders}
				if c.holders == 0 { // only writers can overload readers
					f.ways[1] = byAcquire()
				}
				f.takesTurns = clients == 2 && !strings.HasSuffix(name, "per request")
				f.keepsServing(t)
			})
		}
	}
}

// A fleet is processes that use one key. Each half of them locks in its own way.
type fleet struct {
	ways             [2]wayToLock
	clients, holders int
	takesTurns       bool // two queues; otherwise the times of the calls decide which half is served
}

func (f fleet) keepsServing(t *testing.T) {
	factors := []int{3, 10}
	if !redistest.Long() {
		factors = factors[:1]
	}
	capacity := max(f.holders, 1) * int(overloadTime/overloadWork)
	normal := f.overload(t, capacity)
	for _, factor := range factors {
		served := f.overload(t, factor*capacity)
		t.Logf("served %v at capacity, and %v at %d times that", normal, served, factor)
		want := func(who string, normal, served, capacity int) {
			if 10*served < 8*normal || normal < capacity/2 {
				t.Errorf("%s served %d of %d at capacity, and %d at %d times that",
					who, normal, capacity, served, factor)
			}
		}
		want("the key", normal[0]+normal[1], served[0]+served[1], capacity)
		if f.takesTurns {
			want("process 0", normal[0], served[0], capacity/2)
			want("process 1", normal[1], served[1], capacity/2)
		}
	}
}

// overload has the processes make that many calls in turn, at random times. It returns how many
// each half has served once the queues have had time to fill.
func (f fleet) overload(t *testing.T, calls int) (served [2]int) {
	t.Run(fmt.Sprint(calls, " calls"), func(t *testing.T) {
		redistest.AllowPoolWaits(t)
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			s.Link.SetDelay(overloadTrip / 2)
			var uses []use
			for i := range f.clients {
				client := s.Client()
				learnPrefix(t, client) // or the first calls race for that, and shift all turns
				uses = append(uses, f.ways[i%2](client))
			}
			var counts, started [2]atomic.Int64
			var inside atomic.Int64
			var group sync.WaitGroup
			start, random := time.Now(), rand.New(rand.NewPCG(1, 2))
			for i := range calls {
				at := time.Duration(random.Int64N(int64(overloadTime)))
				work := func(heldLease) {
					defer inside.Add(-1)
					if n := inside.Add(1); f.holders > 0 && n > int64(f.holders) {
						t.Errorf("%d hold the lock", n)
					}
					if d := time.Since(start); d > overloadWait && d <= overloadTime {
						counts[i%2].Add(1)
					}
					time.Sleep(overloadWork)
				}
				group.Go(func() {
					time.Sleep(at)
					uses[(2*int(started[i%2].Add(1))+i%2)%len(uses)].orBusy(t, work)
				})
			}
			group.Wait()
			time.Sleep(2 * overloadTrip) // the release of a grant that came as the last call left
			locktest.AssertOnlyFences(t, s)
			served = [2]int{int(counts[0].Load()), int(counts[1].Load())}
		})
	})
	return served
}

// orBusy waits for overloadWait. The only error that it allows is that of a busy lock.
func (u use) orBusy(t *testing.T, work func(heldLease)) {
	err := callWithin(overloadWait, func(ctx context.Context) error { return u(ctx, work) })
	busy := errors.Is(err, context.DeadlineExceeded) && errors.As(err, new(*warlock.BusyError))
	if err != nil && (!busy || errors.Is(err, warlock.ErrUnavailable)) {
		t.Errorf("%v, want the error of a busy lock", err)
	}
}

// cancelTogether makes n calls wait, cancels them, and calls then. It returns when they have.
func cancelTogether(t *testing.T, n int, call func(context.Context, int) error, then func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() {
			err := call(ctx, i)
			if !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrUnavailable) {
				t.Errorf("%v, want the error of a canceled wait", err)
			}
		})
	}
	time.Sleep(3 * time.Second)
	cancel()
	then()
	group.Wait()
}

// All waiters of a distant process give up just as the holder unlocks. The process exits as soon
// as they have returned, which takes a few round trips, and leaves the lock free.
func TestPromiseWaitersThatGaveUpBlockNobody(t *testing.T) {
	for _, n := range redistest.SampleFirst(100, min(lockCount(), 2000)) {
		testWaitersGiveUp(t, n)
	}
}

func testWaitersGiveUp(t *testing.T, n int) {
	for name, c := range waysToLock {
		t.Run(fmt.Sprint(name, ", ", n, " waiters"), func(t *testing.T) {
			redistest.AllowPoolWaits(t)
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				holder, far := locktest.NewMutex(s, locktest.LongTTL), new(redistest.Link)
				holder.Lock()
				far.SetDelay(farTrip / 2)
				use := c.way(far.Client(s))
				var canceled time.Time
				cancelTogether(t, n,
					func(ctx context.Context, _ int) error { return use.once(ctx) },
					func() { canceled = time.Now(); holder.Unlock() })
				far.Down()
				if time.Since(canceled) > 8*farTrip {
					t.Errorf("the waiters returned after %v", time.Since(canceled))
				}
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// The same holds if each waiter has a key of its own.
func TestWaitersOnManyKeysGiveUp(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		ids, far := numberedIDs(300), new(redistest.Link)
		unlock, err := locktest.NewKeyed(s, locktest.LongTTL).LockAll(t.Context(), ids...)
		if err != nil {
			t.Fatal(err)
		}
		far.SetDelay(farTrip / 2)
		client := far.Client(s)
		cancelTogether(t, len(ids), func(ctx context.Context, i int) error {
			_, err := warlock.Acquire(ctx, client, locktest.Prefix+ids[i], locktest.LongTTL)
			return err
		}, unlock)
		far.Down()
		locktest.AssertOnlyFences(t, s)
	})
}

// One call is canceled before its request is sent. That is no news for a try behind it.
func TestTryBehindACanceledRequest(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		client := s.Client()
		l := newLock(client)
		if err := errors.Join(l.lock(t.Context()), l.unlock(t.Context())); err != nil {
			t.Fatal(err)
		}
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(farTrip) }))
		ctx, cancel := context.WithCancel(t.Context())
		first := locktest.Begin(t, func(context.Context) error { return l.lock(ctx) })
		second := locktest.Go(func() error { _, err := l.try(t.Context()); return err })
		s.WaitIdle()
		cancel()
		if err := <-second; err != nil {
			t.Errorf("try: %v", err)
		}
		time.Sleep(time.Second)
		first.Cancel()
	})
}

// A call that gives up waits for its request to be withdrawn, but not once another inherits it.
func TestGivingUpEndsWhenTheRequestIsInherited(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		wantRelease(t, mustAcquire(t, client), nil) // loads the scripts
		s.Do("SET", locktest.Key, "another program")
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(farTrip) }))
		first := beginAcquire(t, client, "", warlock.WithMaxWait(farTrip/2))
		time.Sleep(farTrip / 2)
		first.Blocked()
		second := beginAcquire(t, client, "")
		if !first.Returned() {
			t.Error("the first call still waits for a withdrawal")
		}
		s.Do("DEL", locktest.Key)
		second.SucceedsAfter(farTrip/2, farTrip/2)
		wantRelease(t, second.lock, nil)
	})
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

// All but one of the requests of a burst of readers are withdrawn when Redis refuses them. If
// the readers give up just then, they wait for those withdrawals too.
func TestReadersGiveUpWhileTheirRequestsAreWithdrawn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		wantRelease(t, mustAcquire(t, client, warlock.WithShared()), nil) // loads the scripts
		s.Do("SET", locktest.Key, "another program")
		var requests, releases atomic.Int32
		client.AddHook(redistest.BeforeScript(func(cmd redis.Cmder) {
			if isRelease(cmd) && releases.Add(1) == 1 || !isRelease(cmd) && requests.Add(1) <= 2 {
				time.Sleep(farTrip)
			}
		}))
		read := func() *acquirer {
			return beginAcquire(t, client, "", warlock.WithShared(), warlock.WithMaxWait(farTrip+1))
		}
		first, second := read(), read()
		time.Sleep(farTrip + 1)
		if first.Returned() && second.Returned() {
			wantPlaces(t, s, 0)
		}
		time.Sleep(farTrip)
		wantPlaces(t, s, 0)
		if !first.Returned() || !second.Returned() {
			t.Error("a reader has not returned")
		}
	})
}

// While several Mutexes of a client withdraw from one key, their waiters' requests are batched.
func TestRequestsForAnOverloadedKeyAreBatched(t *testing.T) {
	redistest.SkipUnlessAllCases(t)
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const calls, interval = 600, farTrip / 20
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		s.Link.SetDelay(farTrip / 2)
		client := s.Client(func(o *redis.Options) { o.PoolSize = calls })
		trips := locktest.CountTrips(client)
		var group sync.WaitGroup
		defer group.Wait()
		for i := range calls {
			if i == calls-100 {
				trips.Store(0)
			}
			group.Go(func() { _ = callWithin(5*farTrip, byMutexPerRequest(client).once) })
			time.Sleep(interval)
		}
		if trips.Load() >= 100 {
			t.Errorf("%d round trips for 100 requests and their withdrawals", trips.Load())
		}
	})
}
