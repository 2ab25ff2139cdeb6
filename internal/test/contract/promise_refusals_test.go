package contract_test

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// tryTrip is the round trip in the tests of tries.
const tryTrip = 10 * time.Millisecond

// A tryFunc is like TryDo.
type tryFunc func(context.Context, func(context.Context) error) (bool, error)

// A tryKind returns a tryFunc for locktest.Key. Only a quorum uses more than the first client.
type tryKind func(clients []redis.UniversalClient) tryFunc

func tryLocker(name string) tryKind {
	return func(clients []redis.UniversalClient) tryFunc {
		f := locktest.Lockers[name](clients[0], time.Minute)
		return func(ctx context.Context, fn func(context.Context) error) (bool, error) {
			locked, err := f.TryLockContext(ctx)
			if !locked {
				return false, err
			}
			defer f.Unlock()
			return true, fn(ctx)
		}
	}
}

func tryByKey(opts ...warlock.Option) tryKind {
	return func(clients []redis.UniversalClient) tryFunc {
		return func(ctx context.Context, fn func(context.Context) error) (bool, error) {
			return warlock.TryDo(ctx, clients[0], locktest.Key, time.Minute, fn, opts...)
		}
	}
}

var tryKinds = map[string]tryKind{
	"Mutex":      tryLocker("Mutex"),
	"Keyed":      tryLocker("Keyed writes"),
	"TryRLock":   tryLocker("RWMutex reads"),
	"TryDo":      tryByKey(),
	"WithShared": tryByKey(warlock.WithShared()),
	"WithLimit":  tryByKey(warlock.WithLimit(10)),
	"a Mutex each": func(clients []redis.UniversalClient) tryFunc {
		return func(ctx context.Context, fn func(context.Context) error) (bool, error) {
			return warlock.NewMutex(clients[0], locktest.Key, time.Minute).TryDo(ctx, fn)
		}
	},
	"Semaphore": func(clients []redis.UniversalClient) tryFunc {
		return warlock.NewSemaphore(clients[0], locktest.Key, 1, time.Minute).TryDo
	},
	"quorum": func(clients []redis.UniversalClient) tryFunc {
		persistent := warlock.QuorumPersistent()
		return warlock.NewQuorumMutex(clients, locktest.Key, time.Minute, persistent).TryDo
	},
}

// A tryBed is one kind of try on a key that another program holds. Its clients are connected, and
// tryTrip away from their servers.
type tryBed struct {
	t       *testing.T
	servers []*redistest.Server
	client  *redis.Client // of the first server
	try     tryFunc
}

func withTries(t *testing.T, kinds []string, test func(t *testing.T, b tryBed)) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				servers, clients := staleServers(t, s, kind, manyConnections)
				b := tryBed{t: t, servers: servers, try: tryKinds[kind](clients)}
				b.client = clients[0].(*redis.Client)
				for i, s := range servers {
					s.Link.SetDelay(tryTrip / 2)
					takeConnections(t, clients[i].(*redis.Client), 4)()
				}
				mustMatch(t, <-b.start(t.Context()), nil)
				time.Sleep(time.Second)
				b.onAll("SET", locktest.Key, "other", "PX", time.Hour.Milliseconds())
				mustMatch(t, <-b.start(t.Context()), errRefused)
				time.Sleep(time.Second)
				test(t, b)
				time.Sleep(time.Second) // for the unlocks
			})
		})
	}
}

func (b tryBed) onAll(command ...any) {
	for _, s := range b.servers {
		s.Do(command...)
	}
}

var errRefused = errors.New("refused")

// start begins a try. The channel receives nil as soon as that has the lock, errRefused, or an
// error.
func (b tryBed) start(ctx context.Context) <-chan error {
	result := make(chan error, 1)
	go func() {
		ran, err := b.try(ctx, func(context.Context) error {
			result <- nil
			time.Sleep(5 * tryTrip)
			return nil
		})
		if !ran {
			result <- cmp.Or(err, errRefused)
		}
	}()
	b.servers[0].WaitIdle()
	return result
}

// expect fails the test unless a try has the result want after exactly d.
func (b tryBed) expect(try <-chan error, d time.Duration, want error) {
	b.t.Helper()
	mustMatch(b.t, locktest.WaitExactly(b.t, d, try, "the try returns"), want)
}

// Promise: a refusal is true. The lock is released while a refusal is on its way, and then another
// try begins. With a short deadline, that one does not wait to share an attempt.
func TestPromiseTryIsNotRefusedByAnOlderRequest(t *testing.T) {
	for _, deadline := range redistest.SampleFirst(time.Hour, 2*tryTrip) {
		withTries(t, slices.Sorted(maps.Keys(tryKinds)), func(t *testing.T, b tryBed) {
			first := b.start(t.Context())
			time.Sleep(tryTrip * 3 / 4)
			b.onAll("DEL", locktest.Key)
			second := b.start(deadlineIn(t, deadline))
			b.expect(first, tryTrip/4, errRefused)
			mustMatch(t, locktest.WaitWithin(t, tryTrip, second, "the try returns"), nil)
		})
	}
}

// The older request is that of a wait which has ended.
func TestPromiseTryIsNotRefusedForAWaiterThatHasLeft(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		holder, m := locktest.NewMutex(s, time.Minute), locktest.NewMutex(s, time.Minute)
		locktest.LockOnce(t, m)
		id := locktest.Lock(t, holder).ID()
		s.Link.SetDelay(tryTrip / 2)
		wait := goCall(deadlineIn(t, tryTrip/4), m.LockContext)
		time.Sleep(tryTrip * 3 / 4)
		mustMatch(t, warlock.Release(t.Context(), s.Admin, locktest.Key, id), nil)
		if !m.TryLock() {
			t.Fatal("TryLock failed, although nobody holds or awaits the lock")
		}
		mustMatch(t, <-wait, context.DeadlineExceeded)
		locktest.Unlock(t, m)
		mustMatch(t, holder.UnlockContext(t.Context()), warlock.ErrLeaseLost)
	})
}

// A process that reads has found a writer waiting. That says nothing once the writer has left.
func TestPromiseReaderIsNotRefusedByAnOlderCheck(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var link redistest.Link
		rw := warlock.NewRWMutex(link.Client(s), locktest.Key, time.Minute)
		locktest.RLock(t, rw)
		defer rw.RUnlock()
		writer := locktest.Begin(t, locktest.NewRW(s, time.Minute).LockContext)
		time.Sleep(time.Second)
		if rw.TryRLock() {
			t.Fatal("TryRLock passed a waiting writer")
		}
		s.WaitIdle() // the check has started the subscriber, whose probe needs the connection
		link.SetDelay(tryTrip / 2)
		first := make(chan bool, 1)
		go func() { first <- rw.TryRLock() }()
		time.Sleep(tryTrip * 3 / 4)
		if len(first) > 0 {
			t.Error("TryRLock returned without a new check")
		}
		writer.Cancel()
		if !rw.TryRLock() {
			t.Fatal("TryRLock failed, although the writer has left")
		}
		if <-first {
			t.Error("TryRLock passed a waiting writer")
		}
		rw.RUnlock()
	})
}

// A try's own request gets no reply. It must not fall back on the refusal of an older one.
func TestPromiseTryThatTimesOutIsNotBusy(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 30 * tryTrip
		rw := locktest.NewRW(s, ttl, silently)
		s.Do("SET", locktest.Key, "other")
		try := tryLockErr(rw.TryRLockContext)
		mustMatch(t, try(t.Context()), nil)
		s.Link.SetDelay(tryTrip / 2)
		first := goCall(t.Context(), try)
		time.Sleep(tryTrip * 3 / 4)
		s.Do("DEL", locktest.Key)
		s.Link.FailNext(1, redistest.Dropped)
		mustMatch(t, try(t.Context()), warlock.ErrUnavailable)
		mustMatch(t, <-first, nil)
	})
}

// The grant comes after the try's timeout, but a fake clock keeps its lease valid.
func TestPromiseTryThatIsGrantedTooLateIsNotBusy(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := warlock.NewMutex(client, locktest.Key, time.Second,
			warlock.WithClock(clockwork.NewFakeClock()))
		locktest.LockOnce(t, m)
		var hook locktest.BrokenHook
		client.AddHook(hook.Hook())
		client.AddHook(redistest.NoPoolChecks)
		breakOnce(&hook.After, func() { time.Sleep(2 * time.Second) })
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), warlock.ErrUnavailable)
	})
}

// The TTL is too short for two round trips. Redis answers, so the second try must not time out.
func TestPromiseTryBehindAnotherIsNotUnavailable(t *testing.T) {
	const ttl = tryTrip * 3 / 2
	for name, newTry := range map[string]func(*redis.Client) func(context.Context) (bool, error){
		"Mutex": func(c *redis.Client) func(context.Context) (bool, error) {
			return warlock.NewMutex(c, locktest.Key, ttl).TryLockContext
		},
		"Semaphore": func(c *redis.Client) func(context.Context) (bool, error) {
			return warlock.NewSemaphore(c, locktest.Key, 1, ttl).TryAcquireContext
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				s.Do("SET", locktest.Key, "other")
				try := tryLockErr(newTry(s.Client()))
				mustMatch(t, try(t.Context()), nil)
				s.Link.SetDelay(tryTrip / 2)
				mustMatch(t, try(t.Context()), nil)
				first := goCall(t.Context(), try)
				s.WaitIdle()
				mustMatch(t, returnsAfter(t.Context(), t, 2*tryTrip, try), nil)
				mustMatch(t, <-first, nil)
			})
		})
	}
}

// A writer gives up while its request is in flight, and a reader's try waits behind it. Once the
// writer's call has returned, its place in Redis must not refuse a try.
func TestPromiseReaderIsNotRefusedByItsOwnFormerWriter(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		rw := warlock.NewRWMutex(client, locktest.Key, time.Minute)
		locktest.WLock(t, rw)
		rw.Unlock()
		takeConnections(t, client, 3)()
		other := locktest.NewRW(s, time.Minute)
		locktest.RLock(t, other)
		defer other.RUnlock()
		s.Link.SetDelay(tryTrip / 2)
		client.AddHook(redistest.Hook{
			Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				hash, _ := cmd.Args()[1].(string)
				if protocol.ScriptFile(hash) == "server/release.lua" {
					time.Sleep(3 * tryTrip) // other requests overtake the withdrawal
				}
				return next(ctx, cmd)
			},
		})
		writer := goCall(deadlineIn(t, tryTrip/2), rw.LockContext)
		s.WaitIdle()
		early := make(chan bool, 1)
		go func() { early <- rw.TryRLock() }()
		mustMatch(t, <-writer, context.DeadlineExceeded)
		if !rw.TryRLock() {
			t.Fatal("TryRLock failed, although no writer holds or awaits the lock")
		}
		rw.RUnlock()
		if <-early {
			rw.RUnlock()
		}
	})
}

// The try waits for a check, and then for the release by the last reader, who did not exclude it.
func TestPromiseTryBehindAHungReleaseIsNotBusy(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 30 * tryTrip
		rw := locktest.NewRW(s, ttl, silently)
		rw.RLock()
		time.Sleep(2 * tryTrip) // new readers now need a check
		s.Link.SetDelay(tryTrip / 2)
		try := goCall(t.Context(), tryLockErr(rw.TryRLockContext))
		time.Sleep(tryTrip * 3 / 4)
		s.Link.FailNext(100, redistest.Dropped)
		rw.RUnlock()
		mustMatch(t, <-try, warlock.ErrUnavailable)
		s.Link.InjectFaults(nil)
		time.Sleep(time.Minute) // for the requests that hang
	})
}

// WithMaxWait ends an attempt that is queued behind another call's request. That request began
// earlier, so its refusal does not show that the lock was busy during the attempt. But if the lock
// is retained, the other call sends its request again, and that refusal counts.
func TestPromiseMaxWaitReportsNoOlderRefusal(t *testing.T) {
	const retainer = "00000000-0000-0000-0000-000000000000:1r"
	for holder, c := range map[string]struct {
		maxWait time.Duration
		want    error
	}{
		"other":  {tryTrip * 5 / 4, warlock.ErrUnavailable},
		retainer: {3 * tryTrip, warlock.ErrNotAcquired},
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			m := locktest.NewMutex(s, time.Minute,
				warlock.WithRetry(1, time.Second), warlock.WithMaxWait(c.maxWait))
			locktest.LockOnce(t, m)
			s.Do("SET", locktest.Key, holder)
			s.Link.SetDelay(tryTrip / 2)
			first := goCall(t.Context(), tryLockErr(m.TryLockContext))
			time.Sleep(tryTrip / 4)
			mustMatch(t, m.LockContext(t.Context()), c.want)
			mustMatch(t, <-first, nil)
		})
	}
}

// Attempts that waited behind a canceled request do not report "busy", as no permit is held.
func TestTryAcquireBehindCanceledRequest(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		sem, link := distantSemaphore(t, s, 1)
		link.InjectFaults(func(n int) redistest.Fault {
			time.Sleep(roundTrip)
			if n > 1 {
				link.SetError("LOADING Redis is loading the dataset in memory")
			}
			return redistest.NoFault
		})
		goCall(deadlineIn(t, roundTrip/2), sem.Acquire)
		s.WaitIdle()
		var group sync.WaitGroup
		for range 3 {
			group.Go(func() {
				if ok, err := sem.TryAcquireContext(t.Context()); ok || err == nil {
					t.Errorf("TryAcquireContext: %v, %v, want an error", ok, err)
				}
			})
		}
		group.Wait()
	})
}

// A try does not inherit the place of a wait that has ended. A stream of tries could otherwise
// keep that place, and block other processes' readers.
func TestTryDoesNotKeepThePlaceOfAWaiter(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		m := mutexOf(client)
		locktest.LockOnce(t, m)
		takeConnections(t, client, 2)()
		s.Do("SET", locktest.Key, "other")
		s.Link.SetDelay(tryTrip / 2)
		wait := goCall(deadlineIn(t, tryTrip/4), m.LockContext)
		time.Sleep(tryTrip * 3 / 4)
		locktest.WaitQueued(t, s, 1)
		mustMatch(t, tryLockErr(m.TryLockContext)(t.Context()), nil)
		locktest.WaitQueued(t, s, 0)
		mustMatch(t, <-wait, context.DeadlineExceeded)
	})
}
