package contract_test

import (
	"context"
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

// In these tests the lock becomes free shortly before the first waiter gives up.

const (
	placeWait   = time.Second
	placeMargin = 5 * time.Millisecond // without latency
)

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

// eachLimit runs test with every kind of lock, and every way to limit its wait to placeWait.
func eachLimit(t *testing.T, test func(*testing.T, line)) {
	type wrapper struct{ clockwork.Clock }
	for name, c := range map[string]struct {
		timeout time.Duration
		option  warlock.Option
	}{
		"deadline":         {placeWait, warlock.WithName("")},
		"earlier deadline": {placeWait, warlock.WithMaxWait(time.Hour)},
		"WithMaxWait":      {time.Hour, warlock.WithMaxWait(placeWait)},
	} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
				test(t, lineUp(t, s, limitedTo(c.timeout, newLock(s.Client(), c.option).lock)))
			})
		})
	}
	t.Run("wrapped clock", func(t *testing.T) {
		eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
			client := s.Client() // such a clock counts as real once any time has passed
			client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(time.Microsecond) }))
			l := newLock(client, warlock.WithClock(wrapper{clockwork.NewRealClock()}))
			test(t, lineUp(t, s, limitedTo(placeWait, l.lock)))
		})
	})
}

func TestPromiseAWaiterKeepsItsTurnUntilTheMargin(t *testing.T) {
	eachLimit(t, func(t *testing.T, l line) {
		l.unlockAt(placeWait - placeMargin - time.Millisecond)
		l.first.Succeeds()
		l.second.Cancel()
	})
}

// A waiter is passed over within the margin, but still gets the lock if nobody else wants it.
func TestPromiseALeavingWaiterGoesLast(t *testing.T) {
	eachLimit(t, func(t *testing.T, l line) {
		l.unlockAt(placeWait - placeMargin + time.Millisecond)
		l.second.Succeeds()
		l.first.Blocked()
		time.Sleep(placeWait - time.Since(l.start) - time.Microsecond)
		l.rival.Unlock()
		l.first.Succeeds()
	})
}

// The margin is three round trips and 5 ms, but at most a quarter of the wait, and at most 500 ms.
func TestMarginOfAPlace(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ trip, wait, margin time.Duration }{
		{20 * ms, time.Second, 65 * ms},
		{20 * ms, 200 * ms, 50 * ms},
		{20 * ms, 80 * ms, 20 * ms},
		{200 * ms, 3 * time.Second, 500 * ms},
	} {
		for _, late := range []time.Duration{-ms, ms} {
			t.Run(fmt.Sprint(c.trip, c.wait, late), func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					m := warlock.NewMutex(subscribedClient(t, s, c.trip), locktest.Key, time.Minute)
					l := lineUp(t, s, limitedTo(c.wait, m.LockContext))
					l.unlockAt(c.trip/2 + c.wait - c.margin + late)
					if late > 0 {
						l.second.Succeeds()
					} else {
						l.first.SucceedsAfter(c.trip/2, c.trip/2)
					}
				})
			})
		}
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

// A later waiter keeps the position, whether it joins early or within the margin.
func TestPromiseAnInheritedPlaceIsExtended(t *testing.T) {
	for _, joins := range []time.Duration{placeWait / 2, placeWait - time.Millisecond} {
		for _, limited := range []bool{false, true} {
			t.Run(fmt.Sprint(joins, limited), func(t *testing.T) {
				eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
					lock := newLock(s.Client()).lock
					l := lineUp(t, s, limitedTo(placeWait, lock))
					time.Sleep(joins)
					if limited {
						lock = limitedTo(placeWait, lock)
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

// The same holds if an earlier heir has come and gone.
func TestAPlaceIsInheritedAfterAnHeirHasLeft(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		lock := newLock(s.Client()).lock
		l := lineUp(t, s, limitedTo(placeWait, lock))
		locktest.Begin(t, lock).Cancel()
		time.Sleep(placeWait - placeMargin/2)
		heir := locktest.Begin(t, lock)
		l.unlockAt(placeWait + placeWait/4)
		heir.Succeeds()
		l.second.Cancel()
	})
}

// A waiter joins while a request with the old limit is in flight.
func TestAPlaceIsInheritedDuringItsRequest(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		lock := newLock(subscribedClient(t, s, farTrip)).lock
		l := lineUp(t, s, limitedTo(placeWait, lock))
		heir := locktest.Begin(t, lock)
		l.unlockAt(2 * placeWait)
		heir.SucceedsAfter(farTrip/2, farTrip/2)
	})
}

// A later waiter with less time does not shorten the place of an earlier one.
func TestAPlaceLastsAsLongAsItsLongestWait(t *testing.T) {
	for _, limited := range []bool{false, true} {
		t.Run(fmt.Sprint(limited), func(t *testing.T) {
			eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
				lock := newLock(s.Client(), warlock.WithRetry(0, placeWait/8)).lock
				if limited {
					lock = limitedTo(2*placeWait, lock)
				}
				l := lineUp(t, s, lock)
				locktest.Begin(t, limitedTo(placeWait, lock))
				l.unlockAt(placeWait - time.Millisecond)
				l.first.Succeeds()
			})
		})
	}
}

// However many waiters join, one request extends their place.
func TestJoiningAPlaceSendsNothing(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		client := s.Client()
		lock := limitedTo(placeWait, newLock(client).lock)
		lineUp(t, s, lock)
		scripts := redistest.CountScripts(client)
		for range 100 {
			time.Sleep(placeWait / 100)
			locktest.Begin(t, lock)
		}
		if scripts.Load() != 1 {
			t.Errorf("%d requests, want 1", scripts.Load())
		}
	})
}

// A wait of three round trips is not passed over, even when the grant may come too late.
func TestAShortWaitKeepsItsTurn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := warlock.NewMutex(subscribedClient(t, s, farTrip), locktest.Key, time.Minute)
		l := lineUp(t, s, limitedTo(3*farTrip, m.LockContext))
		l.unlockAt(3*farTrip - time.Millisecond)
		l.second.Blocked()
		l.second.SucceedsAfter(farTrip/2, farTrip)
	})
}

// A reply that is slow enough to make the wait a short one causes no further request.
func TestASlowReplyLeavesThePlaceAlone(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		client := subscribedClient(t, s, farTrip)
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(2 * farTrip) }))
		scripts := redistest.CountScripts(client)
		m := warlock.NewMutex(client, locktest.Key, time.Minute)
		locktest.Begin(t, limitedTo(8*farTrip, m.LockContext))
		time.Sleep(8*farTrip - 1)
		if scripts.Load() != 1 {
			t.Errorf("%d requests, want 1", scripts.Load())
		}
		time.Sleep(time.Second)
	})
}

// A stream of calls keeps its turn. It needs one request, to remove the expiry of its first wait.
func TestAStreamOfWaitsKeepsItsPlace(t *testing.T) {
	for trips, requests := range map[time.Duration]int64{3: 0, 6: 1, 10: 1} {
		t.Run(fmt.Sprint(int(trips)), func(t *testing.T) {
			eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
				client := subscribedClient(t, s, farTrip)
				lock := limitedTo(trips*farTrip, newLock(client).lock)
				l := lineUp(t, s, lock)
				scripts := redistest.CountScripts(client)
				for range 60 {
					locktest.Begin(t, lock)
					time.Sleep(farTrip / 2)
				}
				if scripts.Load() != requests {
					t.Errorf("%d requests, want %d", scripts.Load(), requests)
				}
				l.holder.Unlock()
				l.second.Blocked()
			})
		})
	}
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

// When the calls stop, the place is passed over at the end of the last wait. That needs a wait of
// eight round trips, or of four if the calls came together.
func TestPromiseAPlaceExpiresAfterItsLastCall(t *testing.T) {
	for name, c := range map[string]struct {
		wait, gap time.Duration
		expires   bool
	}{
		"a stream":                {10 * farTrip, 4 * farTrip, true},
		"a stream of short waits": {7 * farTrip, 3 * farTrip, false},
		"a burst of short waits":  {7 * farTrip, time.Millisecond, true},
	} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
				lock := limitedTo(c.wait, newLock(subscribedClient(t, s, farTrip)).lock)
				l := lineUp(t, s, lock)
				var last *locktest.Pending
				for range 6 {
					time.Sleep(c.gap)
					last = locktest.Begin(t, lock)
				}
				time.Sleep(c.wait - farTrip*3/4)
				l.holder.Unlock()
				if c.expires {
					l.second.Succeeds()
				} else {
					last.SucceedsAfter(farTrip/2, farTrip/2)
				}
				time.Sleep(time.Second)
			})
		})
	}
}

// Processes with a stream of calls each lose no time between their turns, however short the waits.
func TestStreamsOfWaitsTakeTurnsWithoutDelay(t *testing.T) {
	const processes, turns, work = 6, 30, farTrip / 2
	const turn = work + farTrip
	for _, trips := range redistest.SampleFirst[time.Duration](4, 2, 6, 10) {
		t.Run(fmt.Sprint(int(trips)), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Link.SetDelay(farTrip / 2)
				var served atomic.Int64
				var group sync.WaitGroup
				start := time.Now()
				serve := func(heldLease) {
					if n := time.Since(start) / turn; n >= turns && n < 2*turns {
						served.Add(1)
					}
					time.Sleep(work)
				}
				for range processes {
					use := useAcquire(s.Client())
					call := limitedTo(trips*farTrip, func(ctx context.Context) error {
						return use(ctx, serve)
					})
					group.Go(func() {
						for ; time.Since(start) < 2*turns*turn; time.Sleep(farTrip/2 + 1) {
							group.Go(func() { _ = call(t.Context()) })
						}
					})
				}
				group.Wait()
				if served.Load() != turns {
					t.Errorf("%d calls were served, want %d", served.Load(), turns)
				}
			})
		})
	}
}

// A place expires even if its withdrawal cannot reach Redis.
func TestAPlaceExpiresByItself(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		link := new(redistest.Link)
		l := lineUp(t, s, limitedTo(placeWait, newLock(link.Client(s)).lock))
		link.Freeze()
		defer link.Thaw()
		l.second.Cancel()
		l.unlockAt(placeWait + placeMargin)
		locktest.AssertOnlyFences(t, s)
	})
}

// A waiter that polls looks for its grant once more when the margin begins.
func TestLastPollOfAWaiter(t *testing.T) {
	eachLock(t, func(t *testing.T, s *redistest.Server, newLock newAnyLock) {
		link := new(redistest.Link)
		lock := newLock(link.Client(s), warlock.WithRetry(0, time.Hour)).lock
		l := lineUp(t, s, limitedTo(placeWait, lock))
		link.DropMessages(true)
		l.unlockAt(placeWait - 2*placeMargin)
		l.first.SucceedsAfter(placeMargin, placeMargin)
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
