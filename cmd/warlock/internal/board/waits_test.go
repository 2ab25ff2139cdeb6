package board

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// delayed returns a client that delays each script's request and reply by the
// durations that delays returns.
func delayed(s *redistest.Server, delays func(key string) (to, from time.Duration)) *redis.Client {
	client := s.Client()
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if !redistest.IsScript(cmd) {
				return next(ctx, cmd)
			}
			to, from := delays(fmt.Sprint(cmd.Args()[3]))
			time.Sleep(to)
			defer time.Sleep(from)
			return next(ctx, cmd)
		},
	})
	return client
}

// The waiters arrive 10 µs apart, and each read takes up to 40 ms, differently in each poll.
func TestRowsStayInOrderAfterABurst(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const locks = 12
		for i := range locks {
			key := string(rune('a' + i))
			hold(t, s, key)
			m := warlock.NewMutex(s.Client(), key, 10*time.Minute)
			go func() { _ = m.LockContext(t.Context()) }()
			time.Sleep(10 * time.Microsecond)
		}
		var round atomic.Int64
		b := &Board{Client: delayed(s, func(key string) (to, from time.Duration) {
			n := time.Duration(key[0]) * time.Duration(round.Load()+1)
			return n * 7 % 19 * time.Millisecond, n * 5 % 23 * time.Millisecond
		})}
		first := poll(t, b)
		if len(first.Locks) != locks {
			t.Fatalf("%d locks, want %d", len(first.Locks), locks)
		}
		for round.Add(1) <= 10 {
			time.Sleep(time.Second)
			got := poll(t, b)
			for i, l := range got.Locks {
				was, passed := first.Locks[i], got.Found.Sub(first.Found)
				if l.Key != was.Key || l.LongestWait() != was.LongestWait()+passed {
					t.Fatalf("after %v, row %d is %s with a wait of %v; it was %s with %v",
						passed, i, l.Key, l.LongestWait(), was.Key, was.LongestWait())
				}
				if l.Since != was.Since { // the page sorts by it
					t.Fatalf("%s is held since %v, and was since %v", l.Key, l.Since, was.Since)
				}
			}
		}
	})
}

func TestWaitsAreAsOfTheSnapshot(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := hold(t, s, "k")
		addWaiter(t, s, "k")
		addWaiter(t, s, "k")
		var reply atomic.Int64
		b := &Board{Pattern: "k", Client: delayed(s, func(string) (to, from time.Duration) {
			return 0, time.Duration(reply.Load())
		})}
		want := func(delay time.Duration, want ...time.Duration) {
			t.Helper()
			reply.Store(int64(delay))
			var got []time.Duration
			for _, w := range poll(t, b).Locks[0].Waiting {
				got = append(got, w.For)
			}
			if !slices.Equal(got, want) {
				t.Errorf("with a reply after %v, the waits are %v, want %v", delay, got, want)
			}
		}
		const sec = time.Second
		inspect(t.Context(), b.Client, []string{"k"}) // learns the prefix and loads the script

		want(3*sec, 2*sec, 1*sec) // a slow first reply makes the waits look short
		want(0, 5*sec, 4*sec)     // and a fast one corrects them
		want(3*sec, 8*sec, 7*sec) // permanently
		m.Unlock()
		s.WaitIdle()
		want(0, 7*sec)
		s.Do("ZINCRBY", "warlock:{k}:queue", (5 * sec).Microseconds(),
			poll(t, b).Locks[0].Waiting[0].ID) // as if the server's clock were set back
		want(0, 2*sec)
	})
}
