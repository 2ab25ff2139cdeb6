package contract_test

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An acquisition that ran in Redis but was canceled before its reply arrived is released.
func TestPromiseAbandonedAcquisitionIsReleased(t *testing.T) {
	const readTimeout = 50 * time.Millisecond
	option := func(o *redis.Options) { o.MaxRetries, o.ReadTimeout = -1, readTimeout }
	lockers := redistest.Sample(locktest.Lockers, "Mutex")
	eachLockerIn(t, lockers, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
		cacheScripts(t, s)
		client := s.Client(option)
		learnPrefix(t, client)
		f := newLocker(client, locktest.LongTTL)
		for _, call := range []contextCall{f.LockContext, tryLockErr(f.TryLockContext)} {
			s.Link.FailNext(1, redistest.Unanswered)
			ctx, cancel := context.WithCancel(t.Context())
			done := goCall(ctx, call)
			redistest.Eventually(t, func() bool { return s.Get(locktest.Key) != "" }, "the request runs")
			cancel()
			mustMatch(t, locktest.WaitExactly(t, readTimeout, done, "the call returns"), context.Canceled)
			locktest.AssertOnlyFences(t, s)
			f.AssertUnused(t)
		}
	})
}

func TestFailedRetriesLeaveNothing(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		cacheScripts(t, s)
		m := warlock.NewMutex(s.Client(failFast), locktest.Key, locktest.LongTTL, warlock.WithRetry(2, 0))
		s.Link.InjectFaults(func(int) redistest.Fault { return redistest.Disconnected })
		mustMatch(t, returnsAfter(t.Context(), t, 0, m.LockContext), warlock.ErrUnavailable)
		s.Link.InjectFaults(nil)
		redistest.Within(t, maxPoll, keyIsGone(s), "the IDs are released")
		locktest.AssertOnlyFences(t, s)
	})
}

// A wait whose context ends during a request reports the previous request's error.
func TestCanceledWaitReportsLastError(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		cacheScripts(t, s)
		client := s.Client(failFast)
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		began := time.Now()
		s.Link.InjectFaults(func(int) redistest.Fault {
			if time.Since(began) == 0 {
				return redistest.Disconnected
			}
			return redistest.Dropped
		})
		err := returnsAfter(canceledIn(t, maxPoll), t, maxPoll, m.LockContext)
		mustMatch(t, err, context.Canceled, io.EOF)
		locktest.Contains(t, err.Error(), "(last attempt: ")
		s.Link.InjectFaults(nil)
		redistest.Within(t, client.Options().ReadTimeout, keyIsGone(s),
			"the ID is released when its request has failed")
		locktest.AssertOnlyFences(t, s)
	})
}

// The retried release succeeds and does not affect the next holder's lease.
func TestUnlockSurvivesLostReply(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		link, next := new(redistest.Link), locktest.NewMutex(s, locktest.LongTTL)
		m := warlock.NewMutex(link.Client(s, retryAtOnce), locktest.Key, locktest.LongTTL)
		locktest.LockOnce(t, m)
		m.Lock()
		requests := 0
		link.InjectFaults(func(n int) redistest.Fault {
			requests = n
			if n == 1 {
				return redistest.Disconnected
			}
			next.TryLock()
			return redistest.NoFault
		})
		succeedsBy(t, 0, goCall(t.Context(), m.UnlockContext))
		if l := next.Lease(); requests != 2 || l == nil || s.Get(locktest.Key) != l.ID() {
			t.Errorf("after %d requests the key holds %q, want the next holder's ID after 2",
				requests, s.Get(locktest.Key))
		}
	})
}

func TestFailedRenewalIsRetried(t *testing.T) {
	for _, fault := range []redistest.Fault{
		redistest.Dropped, redistest.Unanswered, redistest.Disconnected, redistest.ProxyError,
	} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			const ttl = 9 * time.Second
			m := warlock.NewMutex(s.Client(failFast), locktest.Key, ttl)
			m.Lock()
			s.Link.FailNext(1, fault)
			time.Sleep(2 * ttl)
			locktest.Unlock(t, m)
		})
	}
}
