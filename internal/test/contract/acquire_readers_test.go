package contract_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests several readers call Acquire with one client, and so share a place in Redis.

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
		const readers = 200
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

// readersGetTheLock has a reader wait for each of opts, and a writer behind them. It returns just
// as their place is granted the lock. The readers' requests of that instant take farTrip.
func readersGetTheLock(
	t *testing.T, s *redistest.Server, opts ...warlock.Option,
) (readers []*acquirer, writer *acquirer) {
	holder, client := locktest.NewMutex(s, locktest.LongTTL), s.Client()
	granted := time.Now().Add(time.Microsecond) // the writer's position, which is a time, is later
	client.AddHook(redistest.BeforeScript(func(cmd redis.Cmder) {
		if time.Now().Equal(granted) && !isRelease(cmd) {
			time.Sleep(farTrip)
		}
	}))
	holder.Lock()
	for _, opt := range opts {
		readers = append(readers, beginAcquire(t, client, "", warlock.WithShared(), opt))
	}
	time.Sleep(time.Until(granted))
	writer = beginAcquire(t, s.Client(), "")
	holder.Unlock()
	s.WaitIdle()
	return readers, writer
}

var plainReader = warlock.WithName("")

// A lone reader needs no further request. Several need one round trip, all at the same time.
func TestReadersOfAcquireAreServedInOneRoundTrip(t *testing.T) {
	for n, delay := range map[int]time.Duration{1: 0, 2: farTrip, 4: farTrip} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				opts := slices.Repeat([]warlock.Option{plainReader}, n)
				readers, writer := readersGetTheLock(t, s, opts...)
				readers[0].SucceedsAfter(delay, delay)
				for _, r := range readers[1:] {
					r.Succeeds()
				}
				for _, r := range readers {
					writer.Blocked()
					wantRelease(t, r.lock, nil)
				}
				writer.Succeeds()
			})
		})
	}
}

// If one of two readers gives up during that round trip, the other gets the first grant at once.
func TestReaderGivesUpWhileAGrantIsWithheld(t *testing.T) {
	const wait = farTrip / 2
	for stays := range 2 {
		t.Run(fmt.Sprint(stays), func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				opts := []warlock.Option{warlock.WithMaxWait(wait), warlock.WithMaxWait(wait)}
				opts[stays] = plainReader
				readers, writer := readersGetTheLock(t, s, opts...)
				readers[stays].SucceedsAfter(wait-time.Microsecond, wait-time.Microsecond)
				time.Sleep(farTrip)
				readers[1-stays].events.Want(t, "waiting, not acquired")
				writer.Blocked()
				wantRelease(t, readers[stays].lock, nil)
				writer.Succeeds()
			})
		})
	}
}

// An earlier writer gets its position back, so the requests that follow the first grant are
// refused. That grant goes to its reader. The others keep their position, in one place.
func TestReadersOfAcquireKeepTheirPosition(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		readers, writer := readersGetTheLock(t, s, plainReader, plainReader, plainReader)
		s.Do("ZADD", locktest.Queue, 1, s.Do("ZRANGE", locktest.Queue, 0, 0).([]any)[0])
		next := beginAcquire(t, s.Client(), "")
		readers[0].SucceedsAfter(farTrip, farTrip)
		wantPlaces(t, s, 3)
		wantRelease(t, readers[0].lock, nil)
		writer.Succeeds()
		wantRelease(t, writer.lock, nil)
		for _, r := range readers[1:] {
			r.Succeeds()
			next.Blocked()
			wantRelease(t, r.lock, nil)
		}
		next.Succeeds()
	})
}

// A minimum hold counts from when the reader gets the lock, not from the grant.
func TestMinimumHoldOfAWithheldGrant(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		minHold := warlock.WithMinHold(time.Second)
		readers, _ := readersGetTheLock(t, s, minHold, minHold)
		time.Sleep(farTrip)
		for _, r := range readers {
			r.Succeeds()
			wantRelease(t, r.lock, nil)
		}
		holders := locktest.Inspect(t, s.Client(), locktest.Key).Holders
		if len(holders) != 2 || holders[0].Remaining != holders[1].Remaining {
			t.Errorf("the holders are %v, want two with the same time left", holders)
		}
	})
}

// Readers that come together send their requests together. If they are refused, one stays.
func TestBurstOfReaders(t *testing.T) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		wantRelease(t, mustAcquire(t, client, warlock.WithShared()), nil) // loads the scripts
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(farTrip) }))
		burst := func() (readers []*acquirer) {
			for range 2 {
				readers = append(readers, beginAcquire(t, client, "", warlock.WithShared()))
			}
			time.Sleep(farTrip)
			s.WaitIdle()
			return readers
		}
		for _, r := range burst() {
			r.Succeeds()
			wantRelease(t, r.lock, nil)
			r.events.Want(t, "acquired by free, released")
		}
		holder := locktest.NewMutex(s, locktest.LongTTL)
		holder.Lock()
		readers := burst()
		time.Sleep(time.Second)
		wantPlaces(t, s, 1)
		holder.Unlock()
		time.Sleep(farTrip)
		for _, r := range readers {
			r.Succeeds()
			wantRelease(t, r.lock, nil)
		}
	})
}
