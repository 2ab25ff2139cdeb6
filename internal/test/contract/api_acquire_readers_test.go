package contract_test

import (
	"context"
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

// A readerLine is readers that have waited in one place, and a writer behind them.
type readerLine struct {
	client  *redis.Client
	readers []*acquirer
	writer  *acquirer
}

// readersGetTheLock returns just as the first reader gets the lock. There is another for each
// of the delays, whose request takes that long.
func readersGetTheLock(
	t *testing.T, s *redistest.Server, ttl time.Duration, delays ...time.Duration,
) readerLine {
	holder, l := locktest.NewMutex(s, locktest.LongTTL), readerLine{client: s.Client()}
	next := make(chan time.Duration, len(delays))
	l.client.AddHook(redistest.NoPoolChecks)
	l.client.AddHook(redistest.BeforeScript(func(redis.Cmder) {
		select {
		case d := <-next:
			time.Sleep(d)
		default:
		}
	}))
	holder.Lock()
	for range 1 + len(delays) {
		r := new(acquirer)
		r.Pending = locktest.Begin(t, func(ctx context.Context) (err error) {
			r.lock, err = warlock.Acquire(ctx, l.client, locktest.Key, ttl, warlock.WithShared())
			return err
		})
		l.readers = append(l.readers, r)
	}
	time.Sleep(time.Microsecond) // positions are times
	l.writer = beginAcquire(t, s.Client(), "")
	for _, d := range delays {
		next <- d
	}
	holder.Unlock()
	l.readers[0].Succeeds()
	return l
}

// beginRelease releases the lock of a, whose context must end at once.
func (a *acquirer) beginRelease(t *testing.T) *locktest.Pending {
	release := locktest.Begin(t, a.lock.Release)
	if a.lock.Context().Err() == nil {
		t.Error("the lock's context outlasts the call of Release")
	}
	return release
}

// The first reader's release waits for the others' replies, but only while they keep coming, for at
// most 500 ms, and for half of what is left of its lease.
func TestReleaseOfTheFirstReader(t *testing.T) {
	const ms = time.Millisecond
	type delays = []time.Duration
	for name, c := range map[string]struct {
		ttl    time.Duration
		delays delays
		takes  time.Duration
	}{
		"alone":           {acquireTTL, nil, 0},
		"one round trip":  {acquireTTL, delays{40 * ms, 40 * ms}, 40 * ms},
		"steady replies":  {acquireTTL, delays{90 * ms, 180 * ms, 270 * ms}, 270 * ms},
		"a request hangs": {acquireTTL, delays{time.Second}, 100 * ms},
		"slow replies":    {acquireTTL, delays{90 * ms, 400 * ms, 900 * ms}, 500 * ms},
		"a short lease":   {100 * ms, delays{80 * ms}, 48 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				l := readersGetTheLock(t, s, c.ttl, c.delays...)
				l.readers[0].beginRelease(t).SucceedsAfter(c.takes, c.takes+ms)
				time.Sleep(time.Second)
			})
		})
	}
}

// It leaves itself time for two round trips.
func TestReleaseOfTheFirstReaderFarFromRedis(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const trip, ttl = farTrip, 5 * farTrip / 2
		holder, client := locktest.NewMutex(s, locktest.LongTTL), subscribedClient(t, s, trip)
		holder.Lock()
		var first *warlock.Lock
		reader := locktest.Begin(t, func(ctx context.Context) (err error) {
			first, err = warlock.Acquire(ctx, client, locktest.Key, ttl, warlock.WithShared())
			return err
		})
		time.Sleep(trip + time.Millisecond) // it has its place
		locktest.Begin(t, func(ctx context.Context) error {
			_, err := warlock.Acquire(ctx, client, locktest.Key, ttl, warlock.WithShared())
			return err
		})
		holder.Unlock()
		reader.SucceedsAfter(0, trip)
		locktest.Begin(t, first.Release).SucceedsAfter(trip, trip)
	})
}

// The wait is part of the second for which a release outlasts its context.
func TestReleaseOfTheFirstReaderAfterItsContext(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := readersGetTheLock(t, s, locktest.LongTTL, 2*time.Second)
		s.Link.Freeze()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		start := time.Now()
		mustMatch(t, l.readers[0].lock.Release(ctx), context.Canceled)
		if time.Since(start) != time.Second {
			t.Errorf("Release returned after %v, want 1s", time.Since(start))
		}
		s.Link.Thaw()
		l.readers[1].Interrupt()
		time.Sleep(2 * time.Second)
	})
}

// It does not wait for a reader that has given up.
func TestReleaseOfTheFirstReaderAfterACancellation(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := readersGetTheLock(t, s, acquireTTL, farTrip)
		release := l.readers[0].beginRelease(t)
		release.Blocked()
		l.readers[1].Interrupt()
		release.Succeeds()
		l.writer.Succeeds()
		time.Sleep(farTrip)
	})
}

// A late reader that gives up takes its own place with it, not the request of an earlier one.
func TestLateReaderGivesUp(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := readersGetTheLock(t, s, acquireTTL, farTrip)
		beginAcquire(t, l.client, "", warlock.WithShared()).Cancel()
		l.readers[1].SucceedsAfter(farTrip, farTrip)
	})
}

// The requests of two readers fail. The queued reader keeps its position, although the request of
// the new reader fails first.
func TestReaderKeepsItsPositionAfterAnError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := readersGetTheLock(t, s, acquireTTL, farTrip)
		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		beginAcquire(t, l.client, "", warlock.WithShared())
		time.Sleep(5 * farTrip)
		s.Link.SetError("")
		l.readers[1].SucceedsAfter(0, acquireTTL/3)
	})
}

// An earlier writer gets its position back, so the requests that follow the first grant are
// refused. Their readers keep that position, in one place, and so come before a later writer.
func TestReadersOfAcquireKeepTheirPosition(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		l := readersGetTheLock(t, s, acquireTTL, farTrip, farTrip)
		s.Do("ZADD", locktest.Queue, 1, s.Do("ZRANGE", locktest.Queue, 0, 0).([]any)[0])
		next := beginAcquire(t, s.Client(), "")
		l.readers[0].beginRelease(t).SucceedsAfter(farTrip, farTrip)
		l.writer.Succeeds()
		wantPlaces(t, s, 2)
		wantRelease(t, l.writer.lock, nil)
		for _, r := range l.readers[1:] {
			r.Succeeds()
			next.Blocked()
			wantRelease(t, r.lock, nil)
		}
		next.Succeeds()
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
