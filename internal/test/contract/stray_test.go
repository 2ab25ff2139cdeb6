package contract_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A request whose reply was lost may still run, even after the release of its ID. It would then
// take the lock for nobody.

// A strayRig is a client whose first request runs, and fails.
type strayRig struct {
	t      *testing.T
	s      *redistest.Server
	line   *redistest.Link
	client *redis.Client
}

func (r strayRig) mutex(opts ...warlock.Option) *warlock.Mutex {
	return warlock.NewMutex(r.client, locktest.Key, locktest.LongTTL, opts...)
}

// whileHeld checks that try fails while another process holds the lock.
func (r strayRig) whileHeld(try func() bool) {
	holder := locktest.NewMutex(r.s, locktest.LongTTL)
	holder.Lock()
	if try() {
		r.t.Error("a held lock was acquired")
	}
	holder.Unlock()
}

// strayEnds has the ways in which the ID of that request can end.
var strayEnds = map[string]func(r strayRig){
	"unlocked": func(r strayRig) { locktest.LockOnce(r.t, r.mutex()) },
	"handed off": func(r strayRig) {
		m := r.mutex()
		r.line.Freeze()
		var locked [2]<-chan error
		for i := range locked {
			locked[i] = goCall(r.t.Context(), m.LockContext)
			r.s.WaitIdle()
		}
		r.line.Thaw()
		for _, done := range locked {
			succeedsBy(r.t, minPoll, done)
			locktest.Unlock(r.t, m)
		}
	},
	"lost": func(r strayRig) {
		m := r.mutex()
		l := locktest.Lock(r.t, m)
		r.s.Expire(locktest.Key)
		mustMatch(r.t, l.Extend(r.t.Context(), locktest.LongTTL), warlock.ErrLeaseLost)
		mustMatch(r.t, m.UnlockContext(r.t.Context()), warlock.ErrLeaseLost)
	},
	"tried": func(r strayRig) {
		if m := r.mutex(); m.TryLock() { // if go-redis repeats the request
			m.Unlock()
		}
	},
	"canceled": func(r strayRig) {
		r.line.Freeze()
		ctx, cancel := context.WithCancel(r.t.Context())
		done := goCall(ctx, r.mutex().LockContext)
		r.s.WaitIdle()
		cancel()
		r.s.WaitIdle()
		r.line.Thaw()
		mustMatch(r.t, locktest.WaitBy(r.t, backoff.Min, done, "the wait ends"), context.Canceled)
	},
	"refused": func(r strayRig) { r.whileHeld(r.mutex().TryLock) },
	"refused to a reader": func(r strayRig) {
		r.whileHeld(warlock.NewRWMutex(r.client, locktest.Key, locktest.LongTTL).TryRLock)
	},
	"refused to a Keyed": func(r strayRig) {
		r.whileHeld(locktest.Kinds["Keyed"].WriteLocker(r.client, locktest.LongTTL).TryLock)
	},
	"refused in the last attempt": func(r strayRig) {
		m := r.mutex(warlock.WithRetry(1, 0))
		r.whileHeld(func() bool { return m.LockContext(r.t.Context()) == nil })
	},
}

// However such an ID ends, it is released once more after sweepDelay.
func TestPromiseIdempotenceOfLateRequests(t *testing.T) {
	for how, c := range map[string]struct {
		fault  redistest.Fault
		option func(*redis.Options)
	}{
		"cut":              {redistest.Disconnected, failFast},
		"cut and repeated": {redistest.Disconnected, retryAtOnce},
		"error of a proxy": {redistest.ProxyError, retryAtOnce},
	} {
		for name, end := range strayEnds {
			t.Run(how+"/"+name, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					cacheScripts(t, s)
					line := new(redistest.Link)
					client := line.Client(s, c.option)
					var first atomic.Value // ID
					client.AddHook(redistest.Before(func(script redis.Cmder) {
						if first.Load() == nil {
							first.Store(script.Args()[9])
						}
					}))
					line.BreakFirst(1, c.fault)
					end(strayRig{t, s, line, client})
					redistest.Eventually(t, keyIsGone(s), "the lock is released")
					s.Do("SET", locktest.Key, first.Load(), "PX", 60_000) // as the request would now
					redistest.After(t, sweepDelay, keyIsGone(s), "the ID is released again")
				})
			})
		}
	}
}

// holdUpFirst returns a client whose first script reaches the server only after delay.
func holdUpFirst(s *redistest.Server, delay time.Duration) *redis.Client {
	var scripts atomic.Int64
	client := s.Client()
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if redistest.IsScript(cmd) && scripts.Add(1) == 1 {
				time.Sleep(delay)
				ctx = context.WithoutCancel(ctx)
			}
			return next(ctx, cmd)
		},
	})
	return client
}

// The first of two attempts gets no reply, and runs long after the call has returned. Its grant is
// released as soon as the reply arrives.
func TestLateRequestOfAnEarlierTry(t *testing.T) {
	const ttl, delay = time.Second, 10 * time.Second
	for name, want := range map[string]error{"refused": warlock.ErrNotAcquired, "granted": nil} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				cacheScripts(t, s)
				arrives := time.After(delay)
				m := warlock.NewMutex(holdUpFirst(s, delay), locktest.Key, ttl,
					warlock.WithRetry(2, time.Millisecond))
				holder := m
				if want != nil {
					holder = locktest.NewMutex(s, locktest.LongTTL)
					holder.Lock()
				}
				mustMatch(t, m.LockContext(t.Context()), want)
				locktest.Unlock(t, holder)
				fence := s.Get("warlock:{invoice:42}:fence")
				<-arrives
				locktest.AssertOnlyFences(t, s)
				if s.Get("warlock:{invoice:42}:fence") == fence {
					t.Error("the late request was not granted")
				}
			})
		})
	}
}

// A documented limit: a lost request runs after its ID was granted the lock, was released with
// Release, and another holder has come and gone. The ID holds the lock again, with its old token,
// and its holder notices nothing.
func TestALostRequestBringsALeaseBack(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		cacheScripts(t, s)
		var lost []any
		client := s.Client()
		client.AddHook(redistest.Before(func(script redis.Cmder) {
			if lost == nil {
				lost = slices.Clone(script.Args())
			}
		}))
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		l := locktest.Lock(t, m)
		mustMatch(t, warlock.Release(t.Context(), s.Client(), locktest.Key, l.ID()), nil)
		locktest.LockOnce(t, locktest.NewMutex(s, locktest.LongTTL))

		s.Do(lost...)
		if got := s.Get(locktest.Key); got != l.ID() {
			t.Fatalf("%q holds the lock, want %q: then the docs need not name this limit", got, l.ID())
		}
		locktest.Unlock(t, m)
		locktest.AssertOnlyFences(t, s)
	})
}
