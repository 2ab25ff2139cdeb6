package main

import (
	"context"
	"crypto/rand"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	redsyncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"

	"github.com/warlock-go/warlock"
)

// A library is a lock implementation in one configuration.
type library struct {
	name    string
	poll    time.Duration // mean pause between a waiter's attempts; 0 if waiters are notified
	connect func(env) client

	connectAll func(env) doAll // replaces connect in the cases that lock several keys in one call
}

// A client has its own connections, like one process of a service. It returns a locker for one
// goroutine, and must not be called concurrently.
type client func(key string) locker

// A locker's lock waits until it holds the lock or the context ends. Its unlock returns when the
// library has finished releasing.
type locker struct {
	lock, unlock func(context.Context) error
	setKey       func(string) // changes the key of later calls; nil if the key is fixed

	// try makes one attempt, and returns false and nil if it is refused. It is nil in the libraries
	// that no case tries.
	try func(context.Context) (bool, error)
}

// shared returns a client whose goroutines share one locker per key.
func shared(newLocker client) client {
	lockers := make(map[string]locker)
	return func(key string) locker {
		if _, ok := lockers[key]; !ok {
			lockers[key] = newLocker(key)
		}
		return lockers[key]
	}
}

func warlockMutex(name string, opts ...warlock.Option) library {
	return library{name: name, connect: func(e env) client {
		c := e.newRedis(e.addrs[0])
		return shared(func(key string) locker {
			m := warlock.NewMutex(c, key, e.ttl, opts...)
			return locker{lock: m.LockContext, unlock: m.UnlockContext, try: m.TryLockContext}
		})
	}}
}

// warlockMutexEach gives each goroutine a Mutex of its own, so that they share no queue.
var warlockMutexEach = library{name: "warlock, a Mutex each", connect: func(e env) client {
	c := e.newRedis(e.addrs[0])
	return func(key string) locker {
		m := warlock.NewMutex(c, key, e.ttl)
		return locker{lock: m.LockContext, unlock: m.UnlockContext}
	}
}}

var warlockReader = library{name: "warlock", connect: func(e env) client {
	c := e.newRedis(e.addrs[0])
	return shared(func(key string) locker {
		rw := warlock.NewRWMutex(c, key, e.ttl)
		return locker{lock: rw.RLockContext, unlock: rw.RUnlockContext}
	})
}}

var warlockKeyed = library{name: "warlock", connect: func(e env) client {
	k := warlock.NewKeyed(e.newRedis(e.addrs[0]), "k:", e.ttl)
	return func(id string) locker {
		return locker{
			lock:   func(ctx context.Context) error { return k.LockContext(ctx, id) },
			unlock: func(ctx context.Context) error { return k.UnlockContext(ctx, id) },
			setKey: func(next string) { id = next },
			try:    func(ctx context.Context) (bool, error) { return k.TryLockContext(ctx, id) },
		}
	}
}}

var warlockAcquire = library{name: "warlock", connect: func(e env) client {
	c := e.newRedis(e.addrs[0])
	return func(key string) locker {
		var held *warlock.Lock
		lock := func(ctx context.Context) (err error) {
			held, err = warlock.Acquire(ctx, c, key, e.ttl)
			return err
		}
		unlock := func(ctx context.Context) error { return held.Release(ctx) }
		try := func(ctx context.Context) (_ bool, err error) {
			held, err = warlock.TryAcquire(ctx, c, key, e.ttl)
			return tried(err, warlock.ErrNotAcquired)
		}
		return locker{lock: lock, unlock: unlock, try: try}
	}
}}

// warlockTryDo has a try that also unlocks, so the unlock after it does nothing.
var warlockTryDo = library{name: "warlock, TryDo", connect: func(e env) client {
	c := e.newRedis(e.addrs[0])
	return func(key string) locker {
		var held *warlock.Lock
		lock := func(ctx context.Context) (err error) {
			held, err = warlock.Acquire(ctx, c, key, e.ttl)
			return err
		}
		unlock := func(ctx context.Context) error {
			if held == nil {
				return nil
			}
			return held.Release(ctx)
		}
		try := func(ctx context.Context) (bool, error) {
			return warlock.TryDo(ctx, c, key, e.ttl, context.Cause)
		}
		return locker{lock: lock, unlock: unlock, try: try}
	}
}}

var warlockQuorum = library{name: "warlock", connect: func(e env) client {
	var clients []redis.UniversalClient
	for _, addr := range e.addrs {
		clients = append(clients, e.newRedis(addr))
	}
	return shared(func(key string) locker {
		m := warlock.NewQuorumMutex(clients, key, e.ttl, e.quorumOpts...)
		return locker{lock: m.LockContext, unlock: m.UnlockContext}
	})
}}

func warlockSemaphore(permits int) library {
	return library{name: "warlock", connect: func(e env) client {
		c := e.newRedis(e.addrs[0])
		return shared(func(key string) locker {
			s := warlock.NewSemaphore(c, key, permits, e.ttl)
			return locker{lock: s.Acquire, unlock: s.ReleaseContext}
		})
	}}
}

func redsyncOn(servers int, name string, poll time.Duration, opts ...redsync.Option) library {
	return library{name: name, poll: poll, connect: func(e env) client {
		var pools []redsyncredis.Pool
		for _, addr := range e.addrs[:servers] {
			pools = append(pools, goredis.NewPool(e.newRedis(addr)))
		}
		sync := redsync.New(pools...)
		// By default, redsync gives up after 32 attempts.
		opts := append(slices.Clip(opts), redsync.WithExpiry(e.ttl), redsync.WithTries(math.MaxInt))
		return func(key string) locker {
			m := sync.NewMutex(key, opts...) // has the state of one holder, so it is not shared
			return locker{
				lock: func(ctx context.Context) error { return m.LockContext(ctx) },
				unlock: func(ctx context.Context) error {
					_, err := m.UnlockContext(ctx)
					return err
				},
				setKey: func(next string) { m = sync.NewMutex(next, opts...) },
				try: func(ctx context.Context) (bool, error) {
					err := m.TryLockContext(ctx)
					if _, taken := errors.AsType[*redsync.ErrTaken](err); taken {
						return false, nil
					}
					return err == nil, err
				},
			}
		}
	}}
}

func redislockEvery(name string, poll time.Duration) library {
	return library{name: name, poll: poll, connect: func(e env) client {
		c := redislock.New(e.newRedis(e.addrs[0]))
		opts := &redislock.Options{RetryStrategy: redislock.LinearBackoff(poll)}
		return func(key string) locker {
			var held *redislock.Lock
			lock := func(ctx context.Context) (err error) {
				held, err = c.Obtain(ctx, key, e.ttl, opts)
				return err
			}
			unlock := func(ctx context.Context) error { return held.Release(ctx) }
			try := func(ctx context.Context) (_ bool, err error) {
				held, err = c.Obtain(ctx, key, e.ttl, nil)
				return tried(err, redislock.ErrNotObtained)
			}
			return locker{lock: lock, unlock: unlock, try: try, setKey: func(next string) { key = next }}
		}
	}}
}

// rueidisRetrying is rueidislock. On a busy machine, its waiters sometimes miss the notification
// and then wait forever for a free lock, so a wait that takes longer than limit is restarted.
func rueidisRetrying(limit time.Duration) library {
	return library{name: "rueidislock", connect: func(e env) client {
		l, err := rueidislock.NewLocker(rueidislock.LockerOption{
			ClientOption: rueidis.ClientOption{InitAddress: e.addrs[:1]},
			KeyValidity:  e.ttl, KeyMajority: 1, NoLoopTracking: true,
			TryNextAfter: e.ttl, // the default of 20 ms would abort slow attempts on the only key
		})
		if err != nil {
			e.tb.Fatal(err)
		}
		e.tb.Cleanup(l.Close)
		return func(key string) locker { return rueidisLocker(l, key, limit) }
	}}
}

func rueidisLocker(l rueidislock.Locker, key string, limit time.Duration) locker {
	var attempt context.Context // reused with its timer, so that the limit costs almost nothing
	var timer *time.Timer
	var abort, release context.CancelFunc // release returns once Redis has deleted the key
	lock := func(ctx context.Context) (err error) {
		for {
			if attempt == nil || attempt.Err() != nil {
				attempt, abort = context.WithCancel(ctx)
				timer = time.AfterFunc(limit, abort)
			}
			timer.Reset(limit)
			_, release, err = l.WithContext(attempt, key)
			if timer.Stop() {
				return err
			}
			abort()
			if err == nil {
				release()
			}
		}
	}
	unlock := func(context.Context) error { release(); return nil }
	try := func(ctx context.Context) (_ bool, err error) {
		_, release, err = l.TryWithContext(ctx, key)
		return tried(err, rueidislock.ErrNotLocked)
	}
	return locker{lock: lock, unlock: unlock, try: try, setKey: func(next string) { key = next }}
}

// detached returns lib with locks that outlive the context of their wait. rueidislock would
// shorten the lease to that context's deadline, and release the lock when the context ends.
func detached(lib library) library {
	return library{name: lib.name, poll: lib.poll, connect: func(e env) client {
		c := lib.connect(e)
		return func(key string) locker {
			l := c(key)
			lock := func(ctx context.Context) error {
				holding, abort := context.WithCancel(context.WithoutCancel(ctx))
				stop := context.AfterFunc(ctx, abort)
				err := l.lock(holding)
				if stop() {
					return err
				}
				if err == nil { // too late: abort is already releasing the lock
					_ = l.unlock(holding)
				}
				return ctx.Err()
			}
			return locker{lock: lock, unlock: l.unlock}
		}
	}}
}

var addMember = redis.NewScript(`
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then return 0 end
redis.call('ZADD', KEYS[1], now + ARGV[2], ARGV[3])
return redis.call('PEXPIRE', KEYS[1], ARGV[2])`)

// sortedSet is the usual do-it-yourself semaphore. None of the other libraries has one.
func sortedSet(permits int) library {
	return library{name: "sorted set, 1 ms", poll: time.Millisecond, connect: func(e env) client {
		c, ttl := e.newRedis(e.addrs[0]), e.ttl.Milliseconds()
		return func(key string) locker {
			id := rand.Text()
			lock := func(ctx context.Context) error {
				for ; ; time.Sleep(time.Millisecond) {
					added, err := addMember.Run(ctx, c, []string{key}, permits, ttl, id).Bool()
					if added || err != nil {
						return err
					}
				}
			}
			unlock := func(ctx context.Context) error { return c.ZRem(ctx, key, id).Err() }
			return locker{lock: lock, unlock: unlock}
		}
	}}
}

var deleteIfEqual = redis.NewScript(`
if redis.call('GET', KEYS[1]) == ARGV[1] then
  return redis.call('DEL', KEYS[1])
end
return 0`)

// rawCommands is the least that a lock can do. It does not wait, so it fails under contention.
var rawCommands = library{name: "raw", connect: func(e env) client {
	c, id := e.newRedis(e.addrs[0]), rand.Text()
	args := redis.SetArgs{Mode: "NX", TTL: e.ttl}
	return func(key string) locker {
		keys := []string{key}
		return locker{
			lock:   func(ctx context.Context) error { return c.SetArgs(ctx, key, id, args).Err() },
			unlock: func(ctx context.Context) error { return deleteIfEqual.Run(ctx, c, keys, id).Err() },
		}
	}
}}
