package board

import (
	"context"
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

		// A holder counts as new if the last poll is less than two pauses and a second old.
		m.Lock()
		want(3*time.Second-1, 0, false)
		want(time.Minute, time.Minute, false)
		m.Unlock()
		m.Lock()
		want(3*time.Second, 0, true)
	})
}

// The order in which Redis returns readers varies.
func TestReadersKeepArrivalOrder(t *testing.T) {
	b := new(Board)
	status := func(ids ...string) warlock.Status {
		s := warlock.Status{Key: "k", Mode: warlock.ModeRead}
		for _, id := range ids {
			s.Holders = append(s.Holders, warlock.Holder{ID: id})
		}
		return s
	}
	var first time.Time
	for i, c := range []struct {
		ids, want []string
		same      bool // Since is as before
	}{
		{[]string{"b"}, []string{"b"}, false},
		{[]string{"a", "c", "b"}, []string{"b", "a", "c"}, true},
		{[]string{"c", "b", "a"}, []string{"b", "a", "c"}, true},
		{[]string{"c", "a"}, []string{"a", "c"}, false},
		{nil, nil, false},
		{[]string{"a"}, []string{"a"}, false},
	} {
		since := make(map[string]sightings)
		l := b.toLock(status(c.ids...), since, time.Unix(int64(i), 0))
		b.since = since
		var got []string
		for _, h := range l.Holders {
			got = append(got, h.ID)
		}
		if !slices.Equal(got, c.want) || (l.Since == first) != c.same {
			t.Errorf("poll %d: %q since %v, want %q; was since %v", i, got, l.Since, c.want, first)
		}
		first = l.Since
	}
}

func TestAnErrorKeepsTheLocks(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k")
		for _, pattern := range []string{"*", "k"} { // the search fails, or the read
			b := &Board{Client: s.Client(), Pattern: pattern}
			before := poll(t, b)
			s.Link.Down()
			time.Sleep(time.Second)
			got := b.Poll(t.Context())
			wantKeys(t, got, "k")
			if got.Err == nil || got.At != time.Now() || got.Found != before.At {
				t.Errorf("%s: without Redis: %+v", pattern, got)
			}
			s.Link.Up()
			wantKeys(t, poll(t, b), "k")
		}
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

// Run pauses for Every, or for 30 times the server's work on the locks if that is longer.
func TestRunPauses(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "a")
		hold(t, s, "b")
		for every, pause := range map[time.Duration]time.Duration{
			time.Second: time.Second, time.Millisecond: 30 * 2 * (costPerKey + costPerLock),
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 5*pause/2)
			start := time.Now()
			var got []time.Duration
			b := &Board{Client: s.Client(), Every: every}
			b.Run(ctx, func(s Snapshot) { got = append(got, s.At.Sub(start)) })
			cancel()
			want := []time.Duration{0, pause, 2 * pause}
			if !slices.Equal(got, want) || time.Since(start) != 5*pause/2 {
				t.Errorf("polled at %v until %v, want %v", got, time.Since(start), want)
			}
		}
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

// An authentication error fails the whole poll, even if no SCAN hits it first.
func TestAuthErrorFailsThePoll(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, pattern := range []string{"*", "k"} {
			b := &Board{Pattern: pattern, Client: s.Client(func(o *redis.Options) {
				o.Username, o.Password = "nobody", "wrong"
			})}
			if got := b.Poll(t.Context()); got.Err == nil || !got.Found.IsZero() {
				t.Errorf("%s: with a wrong password: %+v", pattern, got)
			}
		}
	})
}

func TestFinishedHoldersComeLast(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := &Board{Client: s.Client()}
		reader := func(key, owner string) *warlock.RWMutex {
			m := warlock.NewRWMutex(s.Client(), key, 10*time.Minute,
				warlock.WithOwner(owner), warlock.WithMinHold(time.Hour))
			m.RLock()
			return m
		}
		reader("a", "finished").RUnlock()
		reader("b", "finished").RUnlock()
		poll(t, b)
		time.Sleep(time.Second)
		reader("b", "running")
		got := poll(t, b)
		wantKeys(t, got, "b", "a")
		if l := got.Locks[0]; l.Holders[0].Owner != "running" || l.Since != got.Found {
			t.Errorf("b is held by %+v since %v", l.Holders, l.Since)
		}
	})
}
