package contract_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	quotaExceeded       = "ERR max requests limit exceeded"
	unknownErrorTimeout = 3 * time.Second
)

// An unrecognized error reply is logged at once and retried. LockContext returns it after 3 s.
func TestUnknownErrorReply(t *testing.T) {
	const text, limit = quotaExceeded, unknownErrorTimeout
	for _, lasts := range []time.Duration{limit - 1, time.Hour} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			log := new(redistest.Log)
			m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithLogger(log.Logger()))
			locktest.LockOnce(t, m)
			s.Link.SetError(text)
			done := goCall(t.Context(), m.LockContext)
			s.WaitIdle()
			locktest.Contains(t, log.String(), text, "retrying")
			time.Sleep(limit - 1)
			s.WaitIdle()
			if len(done) > 0 {
				t.Fatalf("LockContext returned early: %v", <-done)
			}
			if lasts < limit {
				s.Link.SetError("")
				succeedsBy(t, maxPoll, done)
				return
			}
			err := locktest.WaitWithin(t, maxPoll, done, "LockContext fails")
			locktest.Contains(t, fmt.Sprint(err), text)
		})
	}
}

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

// If the server has served the client, on any key, Lock keeps waiting and logging. The calls of
// LockContext in its queue still return the error.
func TestLockOutlastsAnUnknownError(t *testing.T) {
	eachLocker(t, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		client := s.Client()
		locktest.LockOnce(t, warlock.NewMutex(client, "other", locktest.LongTTL))
		log := new(redistest.Log)
		f := newLocker(client, locktest.LongTTL, warlock.WithLogger(log.Logger()))
		s.Link.SetError(quotaExceeded)
		ahead := goCall(t.Context(), f.LockContext)
		s.WaitIdle()
		locked := goLock(s, f.Lock)
		behind := goCall(t.Context(), f.LockContext)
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
		succeedsBy(t, maxPoll, locked)
	})
}

// The goroutines keep their order.
func TestLocksKeepTheirOrderInAnUnknownError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithLogger(new(redistest.Log).Logger()))
		locktest.LockOnce(t, m)
		s.Link.SetError(quotaExceeded)
		var calls []<-chan error
		for range 20 {
			calls = append(calls, goLock(s, m.Lock))
		}
		time.Sleep(3 * unknownErrorTimeout)
		s.Link.SetError("")
		for _, done := range calls {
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

// A client that has never been served is probably misconfigured.
func TestFirstLockPanicsOnAnUnknownError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL, warlock.WithLogger(new(redistest.Log).Logger()))
		s.Link.SetError(quotaExceeded)
		err := locktest.WaitWithin(t, unknownErrorTimeout+maxPoll, goLock(s, m.Lock), "Lock panics")
		locktest.Contains(t, fmt.Sprint(err), quotaExceeded)
	})
}
