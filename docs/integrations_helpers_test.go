package docs_test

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

// awaitQueue waits until somebody waits for the lock of a key.
func awaitQueue(t *testing.T, s *redistest.Server, key string) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		status, err := warlock.Inspect(t.Context(), s.Admin, key)
		fatalIf(t, err)
		return len(status.Waiting) > 0
	}, "somebody waits for %s", key)
}

// A scene is one test of an adapter, in virtual time. It records what the processes do and log.
type scene struct {
	*redistest.Server
	t     *testing.T
	began time.Time
	log   redistest.Log

	mu     sync.Mutex
	events []string
}

// play runs test as a subtest in a bubble. It redirects the default logger, so t must not be
// parallel.
func play(t *testing.T, name string, test func(t *testing.T, s *scene)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		defer log.SetOutput(log.Writer())
		redistest.InBubble(t, func(t *testing.T, server *redistest.Server) {
			s := &scene{Server: server, t: t, began: time.Now()}
			log.SetOutput(&s.log)
			test(t, s)
		})
	})
}

// playOutages plays test once for each way in which Redis can be unusable from the start.
// s.endOutage makes it usable.
func playOutages(t *testing.T, test func(t *testing.T, s *scene)) {
	t.Helper()
	play(t, "Redis is down", func(t *testing.T, s *scene) { s.Link.Down(); test(t, s) })
	play(t, "Redis hangs", func(t *testing.T, s *scene) { s.Link.Freeze(); test(t, s) })
}

func (s *scene) rejectPassword() { s.Link.SetError("WRONGPASS invalid username-password pair") }

func (s *scene) endOutage() {
	s.Link.SetError("")
	s.Link.Up()
	s.Link.Thaw()
}

// partitioned returns a client that loses its connection to Redis after one second, for good.
// A lease with a ttl of 10 s that it took at the start ends in second 9.
func (s *scene) partitioned() *redis.Client {
	line := new(redistest.Link)
	time.AfterFunc(time.Second, line.Down)
	return line.Client(s.Server)
}

// at waits until the scene is that many seconds old and all other goroutines are blocked.
func (s *scene) at(second time.Duration) {
	time.Sleep(time.Until(s.began.Add(second * time.Second)))
	synctest.Wait()
}

// record adds an event, with the second in which it happens.
func (s *scene) record(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	second := time.Since(s.began) / time.Second
	s.events = append(s.events, fmt.Sprintf("%ds %s", second, fmt.Sprintf(format, args...)))
}

// expect checks the events since its last call. Those of one second may come in any order.
func (s *scene) expect(want ...string) {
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
func (s *scene) expectUntimed(want ...string) {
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
func (s *scene) expectLog(parts ...string) {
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
func (s *scene) expectFree(key string) {
	s.t.Helper()
	status, err := warlock.Inspect(s.t.Context(), s.Admin, key)
	fatalIf(s.t, err)
	if s.Get(key) != "" || len(status.Waiting) > 0 {
		s.t.Errorf("%s is not free: %+v", key, status)
	}
}

// hold takes a lock as another process, and releases it after d.
func (s *scene) hold(key string, d time.Duration) {
	s.t.Helper()
	lock, err := warlock.TryAcquire(s.t.Context(), s.Client(), key, 10*time.Second)
	fatalIf(s.t, err)
	time.AfterFunc(d, func() { _ = lock.Release(context.Background()) })
}

// A task is the work that a process does under a lock.
type task = func(context.Context) error

// work returns a task that takes d, unless its context ends first.
func (s *scene) work(process string, d time.Duration) task {
	return func(ctx context.Context) error {
		s.record("%s starts", process)
		select {
		case <-time.After(d):
			s.record("%s finishes", process)
			return nil
		case <-ctx.Done():
			s.record("%s is cancelled", process)
			return ctx.Err()
		}
	}
}

// stubborn is like work, but the task ignores its context.
func (s *scene) stubborn(process string, d time.Duration) task {
	return func(context.Context) error { return s.work(process, d)(context.Background()) }
}

// start runs f in a goroutine, and records what it returns.
func (s *scene) start(process string, f func() error) {
	go func() { s.record("%s returns %s", process, describe(f())) }()
}

// describe shortens an error to its cause. It compares text, because certmagic does not wrap.
func describe(err error) string {
	if err == nil {
		return "nil"
	}
	for _, cause := range [][2]string{
		{"WRONGPASS", "WRONGPASS"},
		{warlock.ErrLeaseLost.Error(), "ErrLeaseLost"},
		{context.DeadlineExceeded.Error(), "DeadlineExceeded"},
		{context.Canceled.Error(), "Canceled"},
	} {
		if strings.Contains(err.Error(), cause[0]) {
			return cause[1]
		}
	}
	return err.Error()
}

// timeout returns a context that ends after d.
func (s *scene) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), d)
	s.t.Cleanup(cancel)
	return ctx
}

// shutdown returns a context that is cancelled after d, as by a signal.
func (s *scene) shutdown(d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(s.t.Context())
	time.AfterFunc(d, cancel)
	return ctx
}
