package contract_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// However a wait ends, its error shows whether the lock was busy or Redis was down.
func TestErrorsDistinguishBusyFromDown(t *testing.T) {
	wait := func(c *redis.Client) contextCall { return mutexOf(c).LockContext }
	all := func(c *redis.Client) contextCall { return lockAllCall(keyedOf(c), locktest.ID, "43") }
	retry := func(c *redis.Client) contextCall {
		return warlock.NewMutex(c, locktest.Key, time.Minute, warlock.WithRetry(2, 0)).LockContext
	}
	expired, busy := context.DeadlineExceeded, warlock.ErrNotAcquired
	down, refused := warlock.ErrUnavailable, error(syscall.ECONNREFUSED)
	for name, c := range map[string]struct {
		call func(*redis.Client) contextCall
		want []error
	}{
		"a wait, busy":    {wait, []error{expired}},
		"a wait, down":    {wait, []error{expired, down, refused}},
		"LockAll, busy":   {all, []error{expired}},
		"LockAll, down":   {all, []error{expired, down, refused}},
		"WithRetry, busy": {retry, []error{busy}},
		"WithRetry, down": {retry, []error{down, refused}},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				locktest.NewMutex(s, locktest.LongTTL).Lock()
				if slices.Contains(c.want, down) {
					s.Link.Down()
				}
				err := c.call(s.Client(retryAtOnce))(deadlineIn(t, 2*time.Second))
				for _, target := range []error{expired, busy, down, refused} {
					if want := slices.Contains(c.want, target); errors.Is(err, target) != want {
						t.Errorf("errors.Is(%q, %q) is not %v", err, target, want)
					}
				}
			})
		})
	}
}

// After losing its lease, Do reports the loss instead of the cancellation that
// it caused. Any other error from the function is kept.
func TestDoWhoseLeaseIsLost(t *testing.T) {
	failed := errors.New("the disk is full")
	for name, c := range map[string]struct {
		work             contextCall
		canceled, failed bool // which errors Do's error must match
	}{
		"ctx.Err": {work: context.Context.Err},
		"wrapped": {work: func(ctx context.Context) error { return fmt.Errorf("query: %w", ctx.Err()) }},
		"cause":   {work: context.Cause},
		"none":    {work: func(context.Context) error { return nil }},
		"another": {func(context.Context) error { return failed }, false, true},
		"both": {func(ctx context.Context) error { return errors.Join(ctx.Err(), failed) },
			true, true},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const ttl = 300 * time.Millisecond
				err := locktest.NewMutex(s, ttl).Do(t.Context(), func(ctx context.Context) error {
					s.Expire(locktest.Key)
					locktest.WaitExactly(t, ttl/3, ctx.Done(), "the loss is noticed")
					return c.work(ctx)
				})
				mustMatch(t, err, warlock.ErrLeaseLost)
				if errors.Is(err, context.Canceled) != c.canceled || errors.Is(err, failed) != c.failed {
					t.Errorf("Do: %v", err)
				}
				if !c.failed && name != "cause" && strings.Contains(err.Error(), "\n") {
					t.Errorf("Do: %q has more than one line", err)
				}
			})
		})
	}
}

// A cancellation by the caller is reported even if the lease was lost too.
func TestCanceledDoWhoseLeaseIsLost(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		ctx, cancel := context.WithCancel(t.Context())
		mustMatch(t, locktest.NewMutex(s, locktest.LongTTL).Do(ctx, func(ctx context.Context) error {
			cancel()
			s.Expire(locktest.Key)
			return ctx.Err()
		}), context.Canceled)
	})
}

// Unlock cannot return ErrLeaseLost, so it reports the loss to the default logger.
func TestLostLeaseIsLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(log.Logger())
		m := locktest.NewMutex(s, locktest.LongTTL)
		m.Lock()
		s.Expire(locktest.Key)
		m.Unlock()
		locktest.Contains(t, log.String(), "WARN", `release failed" op=Unlock`,
			"lease lost", locktest.Key)
	})
}

// A Lock that waits a full TTL for the same holder warns once, if the wait may never end.
func TestLongWaitIsLogged(t *testing.T) {
	const ttl = time.Second
	for name, take := range map[string]func(*redistest.Server, *redis.Client, *warlock.Mutex){
		"the same Mutex": func(_ *redistest.Server, _ *redis.Client, m *warlock.Mutex) { m.Lock() },
		"the same client": func(_ *redistest.Server, client *redis.Client, _ *warlock.Mutex) {
			warlock.NewMutex(client, locktest.Key, locktest.LongTTL).Lock()
		},
		"a key that never expires": func(s *redistest.Server, _ *redis.Client, _ *warlock.Mutex) {
			s.Do("SET", locktest.Key, "cron")
		},
		"data that expires": func(s *redistest.Server, _ *redis.Client, _ *warlock.Mutex) {
			s.Do("SET", locktest.Key, `{"total": 3}`, "EX", 3600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				log, client := new(redistest.Log), s.Client()
				m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithLogger(log.Logger()))
				take(s, client, m)
				goCall(t.Context(), m.LockContext)
				once := func() bool { return log.Count("longer than the TTL") == 1 }
				redistest.After(t, ttl, once, "the wait is logged")
				time.Sleep(3 * ttl)
				redistest.Eventually(t, once, "it is not logged again")
			})
		})
	}
}

// A standby waits for its leader for as long as that lives, which is no reason to warn.
func TestStandbyDoesNotWarn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		handler := slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})
		locktest.NewMutex(s, time.Second).Lock()
		standby := locktest.NewMutex(s, time.Second, warlock.WithLogger(slog.New(handler)))
		goCall(t.Context(), standby.LockContext)
		time.Sleep(time.Minute)
		if log.Count("\n") != 1 || log.Count("level=DEBUG") != 1 {
			t.Errorf("want one debug line, got:\n%s", log)
		}
	})
}

// An outage is logged at once and then every 10 s. The log does not blame the holder.
func TestOutageIsLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl, every = 2 * time.Second, 10 * time.Second
		log := new(redistest.Log)
		locktest.NewMutex(s, locktest.LongTTL).Lock()
		m := warlock.NewMutex(s.Client(failFast), locktest.Key, ttl, warlock.WithLogger(log.Logger()))
		goCall(t.Context(), m.LockContext)
		waitSubscribed(t, s, 1)
		s.Link.Down()
		for n := 1; n <= 3; n++ {
			logged := func() bool { return log.Count("retrying") == n }
			redistest.Within(t, maxPoll, logged, "line %d is logged", n)
			time.Sleep(every - maxPoll)
			redistest.Eventually(t, logged, "no line follows line %d early", n)
			time.Sleep(maxPoll)
		}
		if log.Count("for the same holder") > 0 {
			t.Errorf("the log blames the holder:\n%s", log)
		}
	})
}

// An unresponsive server is logged after a second, long before go-redis reports an error.
func TestFrozenServerIsLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		client := s.Client(func(o *redis.Options) { o.ReadTimeout = time.Hour })
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL, warlock.WithLogger(log.Logger()))
		s.Pause()
		locked := goCall(t.Context(), m.LockContext)
		redistest.After(t, time.Second, func() bool { return log.Count("is not responding") == 1 },
			"the unresponsive server is logged")
		s.Resume()
		succeedsBy(t, 0, locked)
	})
}
