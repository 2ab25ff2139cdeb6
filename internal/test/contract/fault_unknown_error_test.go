package contract_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	quotaExceeded       = "ERR max requests limit exceeded"
	unknownErrorTimeout = 3 * time.Second
)

// goLock calls lock on another goroutine, and returns its panic as an error.
func goLock(s *redistest.Server, lock func()) <-chan error {
	defer s.WaitIdle()
	return locktest.Go(func() error {
		if text := locktest.PanicText(lock); text != "" {
			return errors.New(text)
		}
		return nil
	})
}

// If the server has served the client, on any key, calls of Lock keep logging, and waiting in
// their order. The calls of LockContext in their queue return the error after 3 s.
func TestLockOutlastsAnUnknownError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, log := s.Client(), new(redistest.Log)
		locktest.LockOnce(t, warlock.NewMutex(client, "other", locktest.LongTTL))
		m := warlock.NewMutex(client, locktest.Key, time.Hour, warlock.WithLogger(log.Logger()))
		s.Link.SetError(quotaExceeded)
		ahead := goCall(t.Context(), m.LockContext)
		s.WaitIdle()
		locktest.Contains(t, log.String(), quotaExceeded, "retrying")
		locks := []<-chan error{goLock(s, m.Lock), goLock(s, m.Lock), goLock(s, m.Lock)}
		behind := goCall(t.Context(), m.LockContext)
		time.Sleep(unknownErrorTimeout - 1)
		if len(ahead)+len(behind) > 0 {
			t.Error("LockContext returned early")
		}
		for _, done := range []<-chan error{ahead, behind} {
			err := locktest.WaitWithin(t, maxPoll, done, "LockContext fails")
			wantOnly(t, err, warlock.ErrUnavailable)
			locktest.Contains(t, err.Error(), quotaExceeded)
		}
		time.Sleep(20 * time.Second)
		if n := log.Count("lock request failed; retrying"); n != 3 {
			t.Errorf("want a line every 10 s, got:\n%s", log)
		}
		s.Link.SetError("")
		for _, done := range locks {
			succeedsBy(t, maxPoll, done)
			m.Unlock()
		}
	})
}

// A reader that joins others first asks Redis whether a writer waits.
func TestLaterReaderOutlastsAnUnknownError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		rw := locktest.NewRW(s, locktest.LongTTL, warlock.WithLogger(log.Logger()))
		rw.RLock()
		time.Sleep(time.Second)
		s.Link.SetError(quotaExceeded)
		locked := goLock(s, rw.RLock)
		failed := goCall(t.Context(), rw.RLockContext)
		err := locktest.WaitWithin(t, unknownErrorTimeout+maxPoll, failed, "RLockContext fails")
		locktest.Contains(t, fmt.Sprint(err), quotaExceeded)
		time.Sleep(unknownErrorTimeout)
		locktest.Contains(t, log.String(), "retrying", quotaExceeded)
		s.Link.SetError("")
		succeedsBy(t, maxPoll, locked)
	})
}

// A client that has never been served a lock is probably misconfigured. That the script which
// cleans up after a failed attempt has run does not count.
func TestFirstLockPanicsOnAnUnknownError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		redistest.ChangeScripts(client, func(source string) string {
			if protocol.ScriptFile(redis.NewScript(source).Hash()) == "server/acquire.lua" {
				return "return redis.error_reply('" + quotaExceeded + "')"
			}
			return source
		})
		m := mutexOf(client)
		m.TryLock()
		s.WaitIdle()
		err := locktest.WaitWithin(t, unknownErrorTimeout+maxPoll, goLock(s, m.Lock), "Lock panics")
		locktest.Contains(t, fmt.Sprint(err), quotaExceeded)
	})
}
