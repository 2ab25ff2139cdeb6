package contract_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A process may exit right after LockContext fails, so the call waits for the
// reply in flight and then for its own cleanup.
func TestCanceledWaitLeavesNothingWhenItReturns(t *testing.T) {
	const trip = 10 * time.Millisecond
	for name, c := range map[string]struct {
		held            bool
		cancel, returns time.Duration
	}{
		"grant in flight":   {false, trip * 3 / 4, 2 * trip},
		"refusal in flight": {true, trip * 3 / 4, 2 * trip},
		"queued":            {true, time.Second, time.Second + trip},
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			m := mutexOf(s.Client())
			locktest.LockOnce(t, m) // connects
			want := ""
			if c.held {
				want = locktest.Lock(t, locktest.NewMutex(s, locktest.LongTTL)).ID()
			}
			s.Link.SetDelay(trip / 2)
			err := returnsAfter(canceledIn(t, c.cancel), t, c.returns, m.LockContext)
			mustMatch(t, err, context.Canceled)
			if got, n := s.Get(locktest.Key), s.Do("ZCARD", locktest.Queue); got != want || n != int64(0) {
				t.Errorf("%s: %q holds the lock and %v wait, want %q and 0", name, got, n, want)
			}
		})
	}
}

// The release of an abandoned acquisition could overtake it on another connection,
// so it is sent only after the reply, even with ContextTimeoutEnabled.
func TestCleanupWaitsForReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(func(o *redis.Options) {
			o.ContextTimeoutEnabled, o.ReadTimeout = true, time.Hour
		})
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m)
		scripts := redistest.CountScripts(client)
		s.Pause()
		mustMatch(t, tryLockErr(m.TryLockContext)(deadlineIn(t, 50*time.Millisecond)),
			context.DeadlineExceeded)
		time.Sleep(time.Minute)
		if n := scripts.Load(); n != 1 {
			t.Errorf("%d requests were sent before the reply, want 1", n)
		}
		s.Resume()
		locktest.AssertOnlyFences(t, s)
	})
}

// endings lists the ways in which an acquisition can end. Each leaves the lock free.
var endings = map[string]func(t *testing.T, s *redistest.Server, client *redis.Client){
	"unlocked": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		locktest.LockOnce(t, mutexOf(client))
	},
	"canceled": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		s.Do("SET", locktest.Key, "other")
		locktest.Begin(t, mutexOf(client).LockContext).Cancel()
		s.Do("DEL", locktest.Key)
	},
	"lost": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		m := mutexOf(client)
		m.Lock()
		s.Expire(locktest.Key)
		mustMatch(t, m.Lease().Extend(t.Context(), time.Hour), warlock.ErrLeaseLost)
		mustMatch(t, m.UnlockContext(t.Context()), warlock.ErrLeaseLost)
	},
	"too few replicas": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithReplicas(1))
		mustMatch(t, m.LockContext(t.Context()), warlock.ErrNotDurable)
	},
	"wrong key type": func(t *testing.T, s *redistest.Server, client *redis.Client) {
		s.Do("HSET", locktest.Queue, "a", "b")
		mustNotMatch(t, mutexOf(client).LockContext(t.Context()))
		s.Do("DEL", locktest.Queue)
	},
	"retained and yielded": func(t *testing.T, _ *redistest.Server, client *redis.Client) {
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithRetention(time.Hour))
		for range 3 {
			locktest.LockOnce(t, m)
		}
		mustMatch(t, m.Yield(t.Context()), nil)
	},
}

// A process forgets an ID once its acquisition has ended, so it releases any
// lock that a late request acquires for that ID.
func TestFinishedIDsAreForgotten(t *testing.T) {
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client := s.Client()
				keepSubscribed(t, s, client)
				ids := make(map[string]bool)
				record := func(cmd redis.Cmder) {
					if args := redistest.LockArgs(cmd); args != nil && cmd.Args()[3] == locktest.Key {
						ids[fmt.Sprint(args[0])] = true
					}
				}
				client.AddHook(redistest.Hook{
					Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
						record(cmd)
						return next(ctx, cmd)
					},
					Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
						for _, cmd := range cmds {
							record(cmd)
						}
						return next(ctx, cmds)
					},
				})
				end(t, s, client)
				time.Sleep(2 * time.Second) // releases with an unknown outcome have been repeated
				if id := s.Get(locktest.Key); id != "" || len(ids) == 0 {
					t.Fatalf("%q has the lock, and the IDs were %v", id, ids)
				}
				for id := range ids {
					s.Do("SET", locktest.Key, id, "PX", locktest.LongTTL.Milliseconds())
					publishGrant(s, id, 1, 12345)
					s.WaitIdle()
					if s.Get(locktest.Key) != "" {
						t.Errorf("the process did not release the grant to %s", id)
					}
				}
			})
		})
	}
}

// A wait is canceled while its request is delayed in transit. When the request
// runs much later, the lock that it acquires is released at once.
func TestLateRequestAfterCancel(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		cacheScripts(t, s)
		arrives := time.After(time.Minute)
		m := mutexOf(delayFirstScript(s, time.Minute))
		mustMatch(t, m.LockContext(canceledIn(t, time.Millisecond)), context.Canceled)
		<-arrives
		locktest.AssertOnlyFences(t, s)
	})
}

// A call canceled before it notices its grant passes the lock to the next waiter.
func TestWaitCanceledAtGrant(t *testing.T) {
	for name, c := range map[string]struct {
		kind  string
		local bool // the holder and the next waiter are in the same process
	}{
		"writer":       {kind: "Mutex"},
		"reader":       {kind: "RWMutex reads"},
		"same process": {kind: "Mutex", local: true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				pause, link := new(pauseAtWait), new(redistest.Link)
				f := locktest.Lockers[c.kind](link.Client(s), locktest.LongTTL, warlock.WithObserver(pause))
				holder, next := f, f
				if !c.local {
					holder = locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
					next = locktest.Lockers["Mutex"](s.Client(), locktest.LongTTL)
					cancelBeforeNotification(t, link, holder, f, next)
				}
				// A select picks the grant or the cancellation at random.
				// Within a process, only later rounds hand off without Redis.
				for canceled := 0; canceled < 2; {
					if cancelAtGrant(t, pause, holder, f, next) {
						canceled++
					}
				}
				f.AssertUnused(t)
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

// cancelBeforeNotification cancels a call on f after link has dropped its grant.
func cancelBeforeNotification(t *testing.T, link *redistest.Link, holder, f, next locktest.Locker) {
	locktest.MustLock(t, holder)
	first, behind := locktest.Begin(t, f.LockContext), locktest.Begin(t, next.LockContext)
	link.DropMessages(true)
	defer link.DropMessages(false)
	holder.Unlock()
	behind.Blocked()
	first.Cancel()
	behind.Succeeds()
	locktest.MustUnlock(t, next)
}

// pauseAtWait is an Observer that runs a function inside the next call that waits.
type pauseAtWait struct{ atomic.Pointer[func()] }

func (p *pauseAtWait) Observe(_ context.Context, e warlock.Event) {
	if e.Kind != warlock.EventWaiting {
		return
	}
	if f := p.Swap(nil); f != nil {
		(*f)()
	}
}

// cancelAtGrant pauses a call on f, grants it the lock and cancels it. It
// reports whether the call failed.
func cancelAtGrant(t *testing.T, pause *pauseAtWait, holder, f, next locktest.Locker) bool {
	locktest.MustLock(t, holder)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var behind *locktest.Pending
	paused := func() {
		behind = locktest.Begin(t, next.LockContext)
		holder.Unlock()
		behind.Blocked()
		cancel()
	}
	pause.Store(&paused)
	err := f.LockContext(ctx)
	if err == nil {
		f.Unlock()
	} else if !errors.Is(err, context.Canceled) {
		t.Fatalf("LockContext: %v", err)
	}
	behind.Succeeds()
	locktest.MustUnlock(t, next)
	return err != nil
}

// A waiter ignores a grant while its request is in flight, because the request
// could run after the release and take the lock again. If the caller gives up,
// the lock is released once the request ends.
func TestGrantWhileARequestIsInFlight(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl, readTimeout = 9 * time.Second, time.Second
		link, holder := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
		client := link.Client(s, locktest.NoRetries,
			func(o *redis.Options) { o.ReadTimeout = readTimeout })
		locktest.Lock(t, holder)
		ctx, cancel := context.WithCancel(t.Context())
		done := goCall(ctx, warlock.NewMutex(client, locktest.Key, ttl).LockContext)
		s.WaitIdle()
		link.FailNext(1, redistest.Unanswered)
		time.Sleep(ttl / 3) // it polls
		s.WaitIdle()
		locktest.Unlock(t, holder)
		s.WaitIdle()
		cancel()
		mustMatch(t, locktest.WaitWithin(t, cleanupTimeout, done, "it returns"), context.Canceled)
		time.Sleep(readTimeout - cleanupTimeout)
		locktest.AssertOnlyFences(t, s)
	})
}

// lockingCalls return a call that locks and unlocks. connect returns a client of a new server.
var lockingCalls = map[string]func(connect func() *redis.Client) contextCall{
	"Mutex": func(connect func() *redis.Client) contextCall { return doing(mutexOf(connect()).Do) },
	"try": func(connect func() *redis.Client) contextCall {
		return trying(mutexOf(connect()).TryDo)
	},
	"reader": func(connect func() *redis.Client) contextCall {
		return doing(rwOf(connect()).RDo)
	},
	"Semaphore": func(connect func() *redis.Client) contextCall {
		return doing(warlock.NewSemaphore(connect(), locktest.Key, 2, time.Minute).Do)
	},
	"Acquire": func(connect func() *redis.Client) contextCall { return useAcquire(connect()).once },
	"DoAll": func(connect func() *redis.Client) contextCall {
		k := keyedOf(connect())
		return func(ctx context.Context) error { return k.DoAll(ctx, numberedIDs(3), noWork) }
	},
	"quorum": func(connect func() *redis.Client) contextCall {
		clients := []redis.UniversalClient{connect(), connect(), connect()}
		return doing(warlock.NewQuorumMutex(
			clients, locktest.Key, time.Minute, warlock.QuorumPersistent()).Do)
	},
}

func doing(do func(context.Context, contextCall) error) contextCall {
	return func(ctx context.Context) error { return do(ctx, noWork) }
}

func trying(try func(context.Context, contextCall) (bool, error)) contextCall {
	return tryLockErr(func(ctx context.Context) (bool, error) { return try(ctx, noWork) })
}

// eachLockingCall runs test for each of lockingCalls, which has succeeded once.
func eachLockingCall(t *testing.T, test func(*testing.T, []*redistest.Server, contextCall)) {
	for name, newCall := range lockingCalls {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				var servers []*redistest.Server
				call := newCall(func() *redis.Client {
					server := s
					if len(servers) > 0 {
						server = redistest.StartInBubble(t)
					}
					servers = append(servers, server)
					return server.Client()
				})
				mustMatch(t, call(t.Context()), nil)
				s.WaitIdle()
				test(t, servers, call)
			})
		})
	}
}

// A process often exits after a cancellation, so the call waits even for a late reply.
func TestCanceledCallWaitsForALateReply(t *testing.T) {
	const late = 250 * time.Millisecond
	eachLockingCall(t, func(t *testing.T, servers []*redistest.Server, call contextCall) {
		for _, s := range servers {
			s.Pause()
			time.AfterFunc(late, s.Resume)
		}
		mustMatch(t, returnsAfter(canceledIn(t, late/10), t, late, call), context.Canceled)
		for _, s := range servers {
			if len(servers) > 1 { // a quorum waits for a majority, and has a key of its own
				s.WaitIdle()
				s.Do("DEL", "warlock:quorum:memory")
			}
			locktest.AssertOnlyFences(t, s)
		}
	})
}

// Only a canceled call waits that long, and only until Redis is known to be failing.
func TestCallsThatDoNotWaitForALateReply(t *testing.T) {
	const soon = 30 * time.Millisecond
	eachLockingCall(t, func(t *testing.T, servers []*redistest.Server, call contextCall) {
		for _, s := range servers {
			s.Pause()
			defer s.Resume()
		}
		err := returnsAfter(deadlineIn(t, soon), t, soon+cleanupTimeout, call)
		mustMatch(t, err, context.DeadlineExceeded)
		time.Sleep(maxCleanupTimeout)
		done := goCall(canceledIn(t, soon), call)
		mustMatch(t, locktest.WaitWithin(t, soon+cleanupTimeout, done, "it returns"), context.Canceled)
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
