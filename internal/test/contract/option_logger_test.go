package contract_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Errors that a call cannot return are logged, by default to slog.Default.
func TestLogger(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(log.Logger())
		m := warlock.NewMutex(s.Client(locktest.NoRetries), locktest.Key, locktest.LongTTL)
		l := locktest.Lock(t, m)
		s.Do("DEL", locktest.Key)
		locktest.WaitExactly(t, locktest.LongTTL/3, l.Context().Done(), "the lease is lost")
		s.WaitIdle()
		locktest.Contains(t, log.String(), "WARN", "lease lost while", locktest.Key)
		m.Unlock()

		m.Lock()
		s.Expire(locktest.Key)
		m.Unlock()
		locktest.Contains(t, log.String(), `release failed" op=Unlock`)

		s.Link.SetError(loadingReply)
		if m.TryLock() {
			t.Error("TryLock succeeded")
		}
		locktest.Contains(t, log.String(), `attempt failed" op=TryLock`, "LOADING")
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

// A holder that has unlocked is not stuck, even if its release hangs.
func TestHolderThatUnlockedIsNotBlamed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		const ttl = 10 * time.Second
		log := new(redistest.Log)
		client := s.Client(func(o *redis.Options) { o.ReadTimeout = time.Hour })
		m := warlock.NewMutex(client, locktest.Key, ttl, warlock.WithLogger(log.Logger()))
		m.Lock()
		locked := goCall(t.Context(), m.LockContext)
		time.Sleep(ttl * 3 / 4)
		s.Pause()
		m.Unlock()
		time.Sleep(3 * ttl)
		if log.Count("for the same holder") > 0 {
			t.Errorf("the log blames the holder:\n%s", log)
		}
		s.Resume()
		succeedsBy(t, ttl, locked)
	})
}

// A standby waits for its leader for as long as that lives, which is no reason to warn.
func TestStandbyDoesNotWarn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		handler := slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})
		locktest.NewMutex(s, time.Second).Lock()
		standby := locktest.NewMutex(s, time.Second, warlock.WithLogger(slog.New(handler)))
		goCall(t.Context(), standby.LockContext)
		time.Sleep(12 * time.Second) // a problem is logged every 10 s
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

// Canceling calls whose requests are still queued logs no Redis failure.
func TestCanceledCallsAreNotLogged(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, log := s.Client(), new(redistest.Log)
		k := warlock.NewKeyed(client, locktest.Prefix, locktest.LongTTL, warlock.WithLogger(log.Logger()))
		k.Lock("0") // so that the client's last command succeeded
		client.AddHook(redistest.BeforeScript(func(redis.Cmder) { time.Sleep(100 * time.Millisecond) }))
		ctx, cancel := context.WithCancel(t.Context())
		var calls sync.WaitGroup
		for id := range 20 { // more than are sent at once
			calls.Go(func() {
				if k.LockContext(ctx, fmt.Sprint(id+1)) == nil {
					k.Unlock(fmt.Sprint(id + 1))
				}
			})
		}
		synctest.Wait()
		cancel()
		calls.Wait()
		k.Unlock("0")
		if text := log.String(); text != "" {
			t.Errorf("unexpected log output: %s", text)
		}
	})
}

// A funcHandler is a slog.Handler without a mutex, which would stop the clock of a bubble.
type funcHandler func()

func (funcHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h funcHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h funcHandler) WithGroup(string) slog.Handler          { return h }
func (h funcHandler) Handle(context.Context, slog.Record) error {
	h()
	return nil
}

// blockedLogger returns a logger that counts its lines, and blocks until resume is closed.
func blockedLogger(lines *atomic.Int64, resume <-chan struct{}) warlock.Option {
	return warlock.WithLogger(slog.New(funcHandler(func() {
		lines.Add(1)
		<-resume
	})))
}

const loadingReply = "LOADING Redis is loading the dataset in memory"

func TestBlockedLoggerDoesNotDelayALoss(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		lines, resume := new(atomic.Int64), make(chan struct{})
		defer close(resume)
		k := locktest.NewKeyed(s, time.Second, blockedLogger(lines, resume), warlock.WithoutRenewal())
		k.Lock("a")
		time.Sleep(time.Second / 2)
		k.Lock("b")
		assertEndsAtDeadline(t, k.Lease("b"))
		if lines.Load() == 0 {
			t.Error("the first loss was not logged")
		}
	})
}

func TestBlockedLoggerDoesNotDelayAWait(t *testing.T) {
	for name, c := range map[string]struct {
		reply string
		opt   warlock.Option
	}{
		"queue":    {loadingReply, warlock.WithRetry(0, 0)},
		"attempts": {loadingReply, warlock.WithRetry(1000, maxPoll)},
		"Observer": {loadingReply, panickingObserver},
		"replicas": {"", oneReplica},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				lines, resume := new(atomic.Int64), make(chan struct{})
				defer close(resume)
				m := warlock.NewMutex(s.Client(failFast), locktest.Key, time.Second,
					c.opt, blockedLogger(lines, resume))
				s.Link.SetError(c.reply)
				s.Link.SetReplicas(0)
				call := m.LockContext
				if name == "replicas" { // only Lock waits for them
					call = withoutContext(m.Lock)
				}
				waiter := locktest.Begin(t, call)
				redistest.Within(t, time.Minute, func() bool { return lines.Load() > 0 }, "a line is due")
				s.Link.SetError("")
				s.Link.SetReplicas(1)
				waiter.SucceedsAfter(0, maxPoll)
			})
		})
	}
}

// One goroutine waits for the logger. The lines behind it are dropped if the client is closed.
func TestLinesBehindABlockedLogger(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		lines, resume, client := new(atomic.Int64), make(chan struct{}), s.Client(failFast)
		m := warlock.NewMutex(client, locktest.Key, time.Minute, blockedLogger(lines, resume))
		s.Link.SetError(loadingReply)
		mustMatch(t, m.LockContext(deadlineIn(t, 15*time.Second)), context.DeadlineExceeded)
		mustMatch(t, client.Close(), nil)
		close(resume)
		time.Sleep(time.Minute)
		if n := lines.Load(); n != 1 {
			t.Errorf("the logger got %d lines, want 1", n)
		}
	})
}

// No caller could recover from a logger's panic in the background. It costs only that line.
func TestLoggerThatFailsInTheBackground(t *testing.T) {
	for _, fail := range []func(){func() { panic("in a logger") }, runtime.Goexit} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			var lines atomic.Int64
			logger := slog.New(funcHandler(func() {
				lines.Add(1)
				fail()
			}))
			m := warlock.NewMutex(s.Client(failFast), locktest.Key, time.Minute, warlock.WithLogger(logger))
			s.Link.SetError(loadingReply)
			mustMatch(t, m.LockContext(deadlineIn(t, 15*time.Second)), context.DeadlineExceeded)
			if n := lines.Load(); n < 2 {
				t.Errorf("the logger got %d lines, want more after the first", n)
			}
		})
	}
}

const (
	nestedTTL       = 3 * time.Second
	deadlockWarning = "while holding another lock"
)

// A nesting locks id, calls inner with a context that derives from the lock's, and unlocks id.
type nesting func(ctx context.Context, id string, inner contextCall) error

// nestings creates a process that locks in one way.
var nestings = map[string]func(*redis.Client, warlock.Option) nesting{
	"Keyed.Do": func(c *redis.Client, logger warlock.Option) nesting {
		return warlock.NewKeyed(c, locktest.Prefix, nestedTTL, logger).Do
	},
	"DoAll": func(c *redis.Client, logger warlock.Option) nesting {
		k := warlock.NewKeyed(c, locktest.Prefix, nestedTTL, logger)
		return func(ctx context.Context, id string, inner contextCall) error {
			return k.DoAll(ctx, []string{id}, inner)
		}
	},
	"Do": func(c *redis.Client, logger warlock.Option) nesting {
		return func(ctx context.Context, id string, inner contextCall) error {
			return warlock.Do(ctx, c, locktest.Prefix+id, nestedTTL, inner, logger)
		}
	},
	"Lease.Context": func(c *redis.Client, logger warlock.Option) nesting {
		return func(ctx context.Context, id string, inner contextCall) error {
			m := warlock.NewMutex(c, locktest.Prefix+id, nestedTTL, logger)
			if err := m.LockContext(ctx); err != nil {
				return err
			}
			defer m.Unlock()
			held, cancel := context.WithCancel(m.Lease().Context())
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			return inner(held)
		}
	},
}

// Two processes lock two IDs in opposite orders. Each warns once, after a TTL.
func TestDeadlockIsLogged(t *testing.T) {
	ids := []string{"a", "b"}
	for name, newProcess := range redistest.Sample(nestings, "Lease.Context", "Keyed.Do") {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				log := new(redistest.Log)
				for i := range ids {
					do := newProcess(s.Client(), warlock.WithLogger(log.Logger()))
					go do(t.Context(), ids[i], func(ctx context.Context) error {
						time.Sleep(time.Millisecond)
						return do(ctx, ids[1-i], noWork)
					})
				}
				warned := func() bool { return log.Count("\n") == 2 && log.Count(deadlockWarning) == 2 }
				redistest.After(t, nestedTTL+time.Millisecond, warned, "both warn")
				time.Sleep(4 * nestedTTL)
				redistest.Eventually(t, warned, "neither warns again")
				locktest.Contains(t, log.String(), "key=invoice:b", "holding=invoice:a")
			})
		})
	}
}

// A long wait is reported only once a waiter itself holds another lock.
func TestOnlyNestedWaitsWarn(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		locktest.NewMutex(s, nestedTTL).Lock()
		log := new(redistest.Log)
		k := locktest.NewKeyed(s, nestedTTL, warlock.WithLogger(log.Logger()),
			warlock.WithRetention(time.Hour))
		wait := func(ctx context.Context) error { return k.Do(ctx, locktest.ID, noWork) }

		// Other goroutines hold locks, as in a leader of one shard that stands by for another.
		k.Lock("held")
		go k.Do(t.Context(), "led", func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		})
		locktest.Begin(t, wait)
		// DoAll causes no deadlock.
		go k.DoAll(t.Context(), []string{"1", locktest.ID}, noWork)
		// The context comes from a Do that has returned, and whose lock may be retained.
		for range 3 {
			mustMatch(t, k.Do(t.Context(), "ended", func(ctx context.Context) error {
				detached, cancel := context.WithCancel(context.WithoutCancel(ctx))
				t.Cleanup(cancel)
				go wait(detached)
				return nil
			}), nil)
		}
		time.Sleep(4 * nestedTTL)
		if log.String() != "" {
			t.Fatalf("the log is:\n%s", log)
		}

		go k.Do(t.Context(), "outer", wait)
		time.Sleep(2 * nestedTTL)
		s.WaitIdle()
		locktest.Contains(t, log.String(), deadlockWarning, "holding=invoice:outer")
	})
}
