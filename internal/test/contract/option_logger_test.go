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
	"github.com/warlock-go/warlock/internal/lease"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestLogger(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		log := new(redistest.Log)
		m := warlock.NewMutex(s.Client(locktest.NoRetries), locktest.Key, locktest.LongTTL,
			warlock.WithLogger(log.Logger()))
		l := locktest.Lock(t, m)
		s.Do("DEL", locktest.Key)
		locktest.WaitExactly(t, locktest.LongTTL/3, l.Context().Done(), "the lease is lost")
		m.Unlock()
		s.WaitIdle()
		locktest.Contains(t, log.String(), "invoice:42", "lost")

		s.Link.SetError("LOADING Redis is loading the dataset in memory")
		if m.TryLock() {
			t.Error("TryLock succeeded")
		}
		locktest.Contains(t, log.String(), `attempt failed" op=TryLock`, "LOADING")
		done := locktest.Go(func() error { return m.LockContext(t.Context()) })
		s.WaitIdle()
		locktest.Contains(t, log.String(), "retrying")
		s.Link.SetError("")
		const firstPoll = 4 * time.Millisecond
		if err := locktest.WaitWithin(t, firstPoll, done, "LockContext returns"); err != nil {
			t.Error(err)
		}
	})
}

// A blocking log handler does not delay the end of any lease.
func TestBlockingLogHandler(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		logging, resume := make(chan struct{}, 10), make(chan struct{})
		defer close(resume)
		logger := slog.New(slog.NewTextHandler(writerFunc(func(p []byte) (int, error) {
			logging <- struct{}{}
			<-resume
			return len(p), nil
		}), nil))
		const ttl = 50 * time.Millisecond
		k := locktest.NewKeyed(s, ttl, warlock.WithLogger(logger), warlock.WithoutRenewal())
		k.Lock("a")
		k.Lock("b")
		a, b := k.Lease("a").Context(), k.Lease("b").Context()
		locktest.WaitExactly(t, ttl-lease.Margin(ttl), logging, "the first loss is logged")
		locktest.Wait(t, a.Done(), "lease a ends")
		locktest.Wait(t, b.Done(), "lease b ends")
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

func TestBlockedLoggerDoesNotDelayAWait(t *testing.T) {
	for name, opts := range map[string][]warlock.Option{
		"queue":    nil,
		"attempts": {warlock.WithRetry(1000, maxPoll)},
		"Observer": {warlock.WithObserver(observe(func(warlock.Event) { panic("in an Observer") }))},
	} {
		forLockers(t, name, func(t *testing.T, s *redistest.Server, newLocker locktest.NewLocker) {
			lines, resume := new(atomic.Int64), make(chan struct{})
			defer close(resume)
			f := newLocker(s.Client(failFast), time.Minute, append(opts, blockedLogger(lines, resume))...)
			s.Link.SetError(loadingReply)
			done := goCall(deadlineIn(t, time.Second), f.LockContext)
			mustMatch(t, locktest.WaitExactly(t, time.Second, done, "the call returns"),
				context.DeadlineExceeded)
			s.Link.SetError("")
			time.Sleep(time.Second)
			locktest.AssertOnlyFences(t, s)
			if lines.Load() == 0 {
				t.Error("nothing was logged")
			}
		})
	}
}

func TestBlockedLoggerDoesNotDelayAWaitForReplicas(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		lines, resume := new(atomic.Int64), make(chan struct{})
		defer close(resume)
		s.Link.SetReplicas(0)
		m := locktest.NewMutex(s, time.Second, warlock.WithReplicas(1), blockedLogger(lines, resume))
		locked := locktest.Go(func() error {
			m.Lock()
			return nil
		})
		redistest.Within(t, time.Minute, func() bool { return lines.Load() > 0 }, "a line is due")
		s.Link.SetReplicas(1)
		succeedsBy(t, maxPoll, locked)
		locktest.Unlock(t, m)
	})
}

// One goroutine waits for the logger. The lines behind it are dropped if the client is closed.
func TestLinesBehindABlockedLogger(t *testing.T) {
	for name, newKeyed := range redistest.Sample(closableKeyeds, "client") {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				lines, resume := new(atomic.Int64), make(chan struct{})
				k, servers, clients := newKeyed(t, s, time.Minute, blockedLogger(lines, resume))
				for _, s := range servers {
					s.Link.SetError(loadingReply)
				}
				for _, id := range numberedIDs(2) {
					go k.Do(deadlineIn(t, time.Minute), id, noWork)
				}
				time.Sleep(2 * time.Minute)
				for _, client := range clients {
					mustMatch(t, client.Close(), nil)
				}
				close(resume)
				time.Sleep(time.Minute)
				if n := lines.Load(); n != 1 {
					t.Errorf("the logger got %d lines, want 1", n)
				}
			})
		})
	}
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
			if n := lines.Load(); n != 3 { // two about the requests, and one about notifications
				t.Errorf("the logger got %d lines, want 3", n)
			}
		})
	}
}
