package contract_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests a call finds a lock busy, and its time ends during a later request.

const (
	silentFrom = 100 * time.Millisecond // when Redis stops answering the call
	overdue    = time.Second            // how long a reply may take before Redis is blamed
)

// wantBusy fails the test unless err names a holder of locktest.Key, and does not blame Redis.
func wantBusy(t *testing.T, err error) {
	t.Helper()
	busy, ok := errors.AsType[*warlock.BusyError](err)
	if !ok || busy.Key != locktest.Key || errors.Is(err, warlock.ErrUnavailable) {
		t.Errorf("got %v, want the error of a busy lock", err)
	}
}

// laterRequests has calls that are refused at once, and send another request at silentFrom.
var laterRequests = map[string]func(*redistest.Server, *redis.Client, warlock.Option) contextCall{
	"LockAll": func(s *redistest.Server, c *redis.Client, o warlock.Option) contextCall {
		holder := locktest.NewMutex(s, locktest.LongTTL)
		holder.Lock()
		time.AfterFunc(silentFrom, holder.Unlock)
		return lockAllCall(warlock.NewKeyed(c, locktest.Prefix, time.Minute, o), locktest.ID, "43")
	},
	"WithRetry": func(s *redistest.Server, c *redis.Client, o warlock.Option) contextCall {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		retry := warlock.WithRetry(3, silentFrom)
		return warlock.NewMutex(c, locktest.Key, time.Minute, o, retry).LockContext
	},
	"Semaphore": func(s *redistest.Server, c *redis.Client, o warlock.Option) contextCall {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		retry := warlock.WithRetry(3, silentFrom)
		return warlock.NewSemaphore(c, locktest.Key, 1, time.Minute, o, retry).Acquire
	},
	"local holder": func(_ *redistest.Server, c *redis.Client, o warlock.Option) contextCall {
		m := warlock.NewMutex(c, locktest.Key, time.Minute, o, warlock.WithRetry(3, silentFrom))
		m.Lock()
		time.AfterFunc(silentFrom/2, m.Unlock)
		return m.LockContext
	},
}

// silencedClient returns a client whose commands hang from silentFrom on.
func silencedClient(s *redistest.Server) *redis.Client {
	client, began := s.Client(), time.Now()
	hang := func(ctx context.Context) {
		if time.Since(began) >= silentFrom {
			select {
			case <-ctx.Done():
			case <-time.After(2 * overdue):
			}
		}
	}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			hang(ctx)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			hang(ctx)
			return next(ctx, cmds)
		},
	})
	return client
}

// A call that has found a lock busy blames Redis only if a later reply is overdue.
func TestPromiseBusyUntilAReplyIsOverdue(t *testing.T) {
	for name, prepare := range laterRequests {
		for _, silence := range []time.Duration{time.Millisecond, overdue - 1, overdue} {
			for _, end := range []error{
				context.DeadlineExceeded, context.Canceled, warlock.ErrNotAcquired,
			} {
				t.Run(name+"/"+silence.String()+"/"+end.Error(), func(t *testing.T) {
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						ctx, maxWait := endWith(t, end, silentFrom+silence)
						err := prepare(s, silencedClient(s), maxWait)(ctx)
						time.Sleep(10 * overdue)
						if silence == overdue {
							mustMatch(t, err, warlock.ErrUnavailable)
							return
						}
						wantBusy(t, err)
						mustMatch(t, err, end)
					})
				})
			}
		}
	}
}

// With a short TTL, a whole attempt times out before its reply is overdue.
func TestAttemptsThatTimeOutAreNotBusy(t *testing.T) {
	const ttl = overdue / 4
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		time.AfterFunc(silentFrom, s.Link.Freeze)
		k := warlock.NewKeyed(s.Client(), locktest.Prefix, ttl, warlock.WithRetry(9, 2*ttl))
		ctx := deadlineIn(t, 4*ttl) // between the second attempt and the third
		mustMatch(t, lockAllCall(k, locktest.ID)(ctx), warlock.ErrUnavailable)
		s.Link.Thaw()
	})
}

// The first attempt is refused, the second times out, and the call's time ends during the third.
func TestAnOldRefusalHidesNoTimeout(t *testing.T) {
	const ttl = overdue / 4
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		time.AfterFunc(silentFrom, s.Link.Freeze)
		m := warlock.NewMutex(s.Client(), locktest.Key, ttl, warlock.WithRetry(9, 2*ttl))
		mustMatch(t, m.LockContext(deadlineIn(t, 11*ttl/2)), warlock.ErrUnavailable)
		s.Link.Thaw()
	})
}

// endWith returns the arguments with which a wait for a busy lock fails with end after d.
func endWith(t *testing.T, end error, d time.Duration) (context.Context, warlock.Option) {
	switch end {
	case context.DeadlineExceeded:
		return deadlineIn(t, d), warlock.WithMaxWait(time.Hour)
	case context.Canceled:
		return canceledIn(t, d), warlock.WithMaxWait(time.Hour)
	}
	return t.Context(), warlock.WithMaxWait(d)
}

// A try repeats its request while it waits for a process to give a retained lock back.
func TestTryEndsDuringARecall(t *testing.T) {
	eachMode(t, func(t *testing.T, s *redistest.Server, mode ...warlock.Option) {
		locktest.NewRetainer(t, s, locktest.Lockers["Mutex"], locktest.LongTTL).Retain()
		s.Link.DropMessages(true)
		ctx := deadlineIn(t, 10*time.Millisecond)
		_, err := warlock.TryAcquire(ctx, s.Client(), locktest.Key, acquireTTL, mode...)
		mustMatch(t, err, context.DeadlineExceeded)
		wantBusy(t, err)
	})
}
