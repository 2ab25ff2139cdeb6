package board

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestMain(m *testing.M) {
	logging.Disable() // go-redis logging: servers are killed on purpose
	os.Exit(m.Run())
}

// hold locks key until the test ends.
func hold(t *testing.T, s *redistest.Server, key string) *warlock.Mutex {
	t.Helper()
	m := warlock.NewMutex(s.Client(), key, 10*time.Minute)
	if err := m.LockContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return m
}

// addWaiter starts a waiter for key that lasts until the test ends, and sleeps 1s.
func addWaiter(t *testing.T, s *redistest.Server, key string) {
	m := warlock.NewMutex(s.Client(), key, 10*time.Minute)
	go func() { _ = m.LockContext(t.Context()) }()
	time.Sleep(time.Second)
}

func wantKeys(t *testing.T, s Snapshot, want ...string) {
	t.Helper()
	var got []string
	for _, l := range s.Locks {
		got = append(got, l.Key)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("the locks are %q, want %q", got, want)
	}
}

// poll polls once and fails the test on an error.
func poll(t *testing.T, b *Board) Snapshot {
	t.Helper()
	s := b.Poll(t.Context())
	if s.Err != nil {
		t.Fatal(s.Err)
	}
	return s
}

func TestTheBusiestComeFirst(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := &Board{Client: s.Client()}
		wantKeys(t, poll(t, b))
		hold(t, s, "old")
		poll(t, b)
		for _, key := range []string{"b", "a", "one", "two", "waited"} {
			hold(t, s, key)
		}
		for _, key := range []string{"waited", "one", "two", "two"} {
			addWaiter(t, s, key)
		}
		got := poll(t, b)
		wantKeys(t, got, "two", "waited", "one", "old", "a", "b")
		if l := got.Locks[0]; l.Waiters() != 2 || l.LongestWait() != 2*time.Second {
			t.Errorf("two has %d waiters, the first for %v", l.Waiters(), l.LongestWait())
		}
		wantKeys(t, poll(t, &Board{Client: s.Client(), Pattern: "o*"}), "one", "old")
		got = poll(t, &Board{Client: s.Client(), MaxLocks: 2})
		wantKeys(t, got, "two", "waited")
		if got.More != 4 {
			t.Errorf("%d more locks, want 4", got.More)
		}
	})
}

func TestSinceTracksTheHolder(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := &Board{Client: s.Client(), Every: time.Second}
		// want polls after a pause and checks how long ago k's holder was first seen.
		want := func(pause, known time.Duration, longer bool) {
			t.Helper()
			time.Sleep(pause)
			l := poll(t, b).Locks[0]
			if got := time.Since(l.Since); got != known || l.Longer != longer {
				t.Errorf("known for %v, longer: %v; want %v, %v", got, l.Longer, known, longer)
			}
		}
		m := hold(t, s, "k")
		want(0, 0, true) // it was there before the first poll
		want(time.Second, time.Second, true)
		m.Unlock()
		poll(t, b)

		m.Lock()
		want(time.Second, 0, false)
		want(time.Minute, time.Minute, false)
		m.Unlock()
		m.Lock()
		want(time.Minute, 0, true) // it may have come at any time since the last poll
	})
}

// A lock that cannot be read stays as it was, and the others are still updated.
func TestOneUnreadableLock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := &Board{Client: s.Client()}
		hold(t, s, "bad")
		poll(t, b)
		s.Do("DEL", "bad")
		s.Do("LPUSH", "bad", "x")
		hold(t, s, "new")
		got := b.Poll(t.Context())
		wantKeys(t, got, "bad", "new")
		if got.Err == nil {
			t.Error("no error")
		}
		s.Do("DEL", "bad")
		wantKeys(t, poll(t, b), "new")
	})
}

func TestAServerThatHangsIsReported(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := &Board{Client: s.Client(func(o *redis.Options) {
			o.ContextTimeoutEnabled, o.ReadTimeout = true, time.Minute
		})}
		before := poll(t, b)
		s.Pause()
		defer s.Resume()
		got := b.Poll(t.Context())
		if got.At.Sub(before.At) != pollTimeout || got.Found != before.Found ||
			!strings.HasPrefix(fmt.Sprint(got.Err), "no reply within 10s: ") {
			t.Errorf("%+v", got)
		}
	})
}
