package doctest

import (
	"context"
	"fmt"
	"log"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A scenario is one adapter test in virtual time. It records events and log output.
type scenario struct {
	*redistest.Server
	t     *testing.T
	began time.Time
	log   redistest.Log

	mu     sync.Mutex
	events []string
}

// runScenario runs test as a subtest in a synctest bubble. It redirects the
// default logger, so t must not be parallel.
func runScenario(t *testing.T, name string, test func(t *testing.T, s *scenario)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		defer log.SetOutput(log.Writer())
		redistest.InBubble(t, func(t *testing.T, server *redistest.Server) {
			s := &scenario{Server: server, t: t, began: time.Now()}
			log.SetOutput(&s.log)
			test(t, s)
		})
	})
}

// testSkipsTicks checks that a scheduler skips and logs the ticks during an outage. start starts
// one that runs job once a minute.
func testSkipsTicks(t *testing.T, logged string, start func(s *scenario, job task)) {
	runScenario(t, "Redis is down", func(t *testing.T, s *scenario) {
		s.Link.Down()
		start(s, s.work("a", time.Second))
		s.at(90)
		s.expectLog(logged)
		s.Link.Up()
		s.at(130)
		s.expect("120s a starts", "121s a finishes")
	})
}

// testWaits checks that the process that start starts waits out an outage, for as long as its
// context allows. It must record the events in want.
func testWaits(t *testing.T, start func(context.Context, *scenario), want ...string) {
	runScenario(t, "Redis is down", func(t *testing.T, s *scenario) {
		s.Link.Down()
		start(s.shutdown(time.Second), s)
		s.at(2)
		s.expect("1s a returns Canceled")
		start(t.Context(), s)
		s.at(30)
		s.expect()
		s.Link.Up()
		s.at(60)
		s.expectUntimed(want...)
	})
}

// partitioned returns a client that permanently loses its connection after one
// second. A 10 s lease that it acquires at the start ends in second 9.
func (s *scenario) partitioned() *redis.Client {
	link := new(redistest.Link)
	time.AfterFunc(time.Second, link.Down)
	return link.Client(s.Server)
}

// at waits until the given second of the scenario, and then until all other
// goroutines are blocked.
func (s *scenario) at(second time.Duration) {
	time.Sleep(time.Until(s.began.Add(second * time.Second)))
	synctest.Wait()
}

// record adds an event, prefixed with the current second.
func (s *scenario) record(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	second := time.Since(s.began) / time.Second
	s.events = append(s.events, fmt.Sprintf("%ds %s", second, fmt.Sprintf(format, args...)))
}

// expect checks the events since the last check, in any order within a second.
func (s *scenario) expect(want ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(slices.Sorted(slices.Values(s.events)), slices.Sorted(slices.Values(want))) {
		s.t.Errorf("got:\n%s\nwant:\n%s", strings.Join(s.events, "\n"), strings.Join(want, "\n"))
	}
	s.events = nil
}

// expectUntimed checks the events in order, without their times, which after an outage depend on
// the jitter of retries.
func (s *scenario) expectUntimed(want ...string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	matches := func(event, want string) bool { return strings.HasSuffix(event, "s "+want) }
	if !slices.EqualFunc(s.events, want, matches) {
		s.t.Errorf("got %q, want %q", s.events, want)
	}
	s.events = nil
}

// expectLog checks that the log contains each part. Without parts, it must be empty.
func (s *scenario) expectLog(parts ...string) {
	s.t.Helper()
	if len(parts) == 0 && s.log.String() != "" {
		s.t.Errorf("unexpected log:\n%s", &s.log)
	}
	for _, part := range parts {
		if s.log.Count(part) == 0 {
			s.t.Errorf("the log lacks %q:\n%s", part, &s.log)
		}
	}
}

// expectFree checks that the lock is neither held nor awaited.
func (s *scenario) expectFree(key string) {
	s.t.Helper()
	status, err := warlock.Inspect(s.t.Context(), s.Admin, key)
	fatalIf(s.t, err)
	if s.Get(key) != "" || len(status.Waiting) > 0 {
		s.t.Errorf("%s is not free: %+v", key, status)
	}
}

// hold takes a lock as another process, and releases it after d.
func (s *scenario) hold(key string, d time.Duration) {
	s.t.Helper()
	lock, err := warlock.TryAcquire(s.t.Context(), s.Client(), key, 10*time.Second)
	fatalIf(s.t, err)
	time.AfterFunc(d, func() { _ = lock.Release(context.Background()) })
}

// A task is the work that a process does under a lock.
type task = func(context.Context) error

// work returns a task that takes d, unless its context ends first.
func (s *scenario) work(process string, d time.Duration) task {
	return func(ctx context.Context) error {
		s.record("%s starts", process)
		select {
		case <-time.After(d):
			s.record("%s finishes", process)
			return nil
		case <-ctx.Done():
			s.record("%s is canceled", process)
			return ctx.Err()
		}
	}
}

// uncancelable is like work, but the task ignores its context.
func (s *scenario) uncancelable(process string, d time.Duration) task {
	return func(context.Context) error { return s.work(process, d)(context.Background()) }
}

// start runs f in a goroutine, and records what it returns.
func (s *scenario) start(process string, f func() error) {
	go func() { s.record("%s returns %s", process, describe(f())) }()
}

// describe shortens an error to its cause. It compares text, because certmagic does not wrap.
func describe(err error) string {
	if err == nil {
		return "nil"
	}
	for _, cause := range [][2]string{
		{warlock.ErrLeaseLost.Error(), "ErrLeaseLost"},
		{context.Canceled.Error(), "Canceled"},
	} {
		if strings.Contains(err.Error(), cause[0]) {
			return cause[1]
		}
	}
	return err.Error()
}

// shutdown returns a context that is canceled after d, as if by a signal.
func (s *scenario) shutdown(d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(s.t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}
