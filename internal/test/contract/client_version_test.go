package contract_test

import (
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const versionAdvice = "locks need Redis 6.2"

// On Redis 6.0, every call fails at once with an error that names the version needed.
func TestRedisTooOld(t *testing.T) {
	eachFirstCall(t, func(t *testing.T, s *redistest.Server, prepare newCall) {
		call := prepare(redistest.AsRedis60(s.Client()))
		for range 2 {
			err := returnsAfter(t.Context(), t, 0, call)
			mustNotMatch(t, err, warlock.ErrUnavailable)
			locktest.Contains(t, err.Error(), versionAdvice)
			locktest.AssertOnlyFences(t, s)
		}
	})
}

// Lock panics, also if it first had to wait for another library's lock.
func TestLockPanicsIfRedisIsTooOld(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		f := newLocker(redistest.AsRedis60(s.Client()), time.Minute)
		locktest.Contains(t, locktest.PanicText(f.Lock), versionAdvice)
		s.Do("SET", locktest.Key, "another library", "PX", 1000)
		locktest.Contains(t, locktest.PanicText(f.Lock), versionAdvice)
	})
}

// Lock waits through an unknown error only if its client has been served a lock. Loading the script
// that cleans up after a failed attempt does not count.
func TestLoadingAScriptIsNotBeingServed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		redistest.ChangeScripts(client, func(source string) string {
			if protocol.ScriptFile(redis.NewScript(source).Hash()) == "server/acquire.lua" {
				return "return redis.error_reply('ERR something new')"
			}
			return source
		})
		m := mutexOf(client)
		m.TryLock()
		s.WaitIdle()
		panicked := locktest.Go(func() error { return errors.New(locktest.PanicText(m.Lock)) })
		err := locktest.WaitWithin(t, 4*time.Second, panicked, "Lock panics")
		locktest.Contains(t, err.Error(), "something new")
	})
}
