package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of what no waiting can mend, of clients that are closed, and
// of processes that end.

// keyOn returns a key whose slot s serves.
func keyOn(s *redistest.Server, ok bool) string {
	for n := 0; ; n++ {
		key := fmt.Sprint("invoice:", n)
		_, moved := redis.IsMovedError(s.Admin.Get(context.Background(), key).Err())
		if moved != ok {
			return key
		}
	}
}

// What is known to be final is returned at once, with what to do about it.
func TestFinalAnswers(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, c := range map[string]struct {
		make   func(t *testing.T) (client redis.UniversalClient, key string)
		advice string
	}{
		"MOVED at a client of one server": {func(t *testing.T) (redis.UniversalClient, string) {
			a, b := redistest.StartNode(t), redistest.StartNode(t)
			redistest.Cluster(t, a, b)
			return redis.NewUniversalClient(&redis.UniversalOptions{Addrs: []string{a.Addr}}), keyOn(a, false)
		}, "ClusterClient"},
		"a DB of a cluster": {func(t *testing.T) (redis.UniversalClient, string) {
			a, b := redistest.StartNode(t), redistest.StartNode(t)
			redistest.Cluster(t, a, b)
			return redis.NewClient(&redis.Options{Addr: a.Addr, DB: 1}), keyOn(a, true)
		}, "no DB"},
		"a DB out of range": {func(t *testing.T) (redis.UniversalClient, string) {
			return redis.NewClient(&redis.Options{Addr: redistest.Start(t).Addr, DB: 99}), locktest.Key
		}, "a DB that the server has"},
		"a proxy without scripts": {func(t *testing.T) (redis.UniversalClient, string) {
			s := redistest.StartMini(t)
			client := s.Client()
			locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.Long))
			s.Mini.SetError("ERR bad lua script for redis cluster, all the keys that the script uses should be passed using the KEYS array")
			return client, locktest.Key
		}, "proxy"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client, key := c.make(t)
			defer client.Close()
			for face, locks := range map[string]func(ctx context.Context) error{
				"Mutex":   warlock.NewMutex(client, key, locktest.Long).LockContext,
				"RWMutex": warlock.NewRWMutex(client, key, locktest.Long).RLockContext,
				"Keyed": func(ctx context.Context) error {
					return warlock.NewKeyed(client, "invoice:", locktest.Long).LockContext(ctx, strings.TrimPrefix(key, "invoice:"))
				},
			} {
				err := locks(locktest.Within(t))
				if err == nil || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("%s: %v, want what is wrong", face, err)
				} else {
					locktest.Contains(t, err.Error(), c.advice, key)
				}
			}
			if said := locktest.PanicOf(warlock.NewMutex(client, key, locktest.Long).Lock); !strings.Contains(said, c.advice) {
				t.Errorf("Lock panicked with %q", said)
			}
			if ok, err := warlock.NewMutex(client, key, locktest.Long).TryLockContext(t.Context()); ok || err == nil {
				t.Errorf("TryLockContext: %v, %v", ok, err)
			}
		})
	}
}

// A client is closed: nothing of the library is left soon after, whether
// somebody waits or has waited.
func TestNothingRunsWhenTheClientIsClosed(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, s *redistest.Server, f locktest.Face) <-chan error{
		"after a contended lock": func(t *testing.T, s *redistest.Server, f locktest.Face) <-chan error {
			other := locktest.NewMutex(s, locktest.Long)
			locktest.Lock(t, other)
			done := locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
			redistest.Eventually(t, func() bool { return locktest.Asleep(s) == 1 }, "it sleeps until it is told")
			locktest.Unlock(t, other)
			if err := locktest.Wait(t, done, "it has the lock"); err != nil {
				t.Fatal(err)
			}
			locktest.UnlockFace(t, f)
			return nil
		},
		"while it is waited for": func(t *testing.T, s *redistest.Server, f locktest.Face) <-chan error {
			s.Do("SET", locktest.Key, "somebody", "PX", locktest.Long.Milliseconds())
			return locktest.Result(func() error { return f.LockContext(locktest.Within(t)) })
		},
		"while several wait": func(t *testing.T, s *redistest.Server, f locktest.Face) <-chan error {
			s.Do("SET", locktest.Key, "somebody", "PX", locktest.Long.Milliseconds())
			const n = 5
			all, done := make(chan error, n), make(chan error, 1)
			for range n {
				go func() { all <- f.LockContext(locktest.Within(t)) }()
			}
			go func() {
				var err error
				for range n {
					err = <-all
				}
				done <- err
			}()
			return done
		},
	} {
		for face, newFace := range locktest.Faces {
			testNothingRuns(t, name+"/"+face, func(t *testing.T, s *redistest.Server, client *redis.Client) <-chan error {
				return prepare(t, s, newFace(client, locktest.Long))
			})
		}
	}
}

// Nor is anything left of a lock that was idle when its client was closed.
func TestNothingRunsWhenTheClientOfARetainedLockIsClosed(t *testing.T) {
	for face, newFace := range locktest.Faces {
		testNothingRuns(t, face, func(t *testing.T, s *redistest.Server, client *redis.Client) <-chan error {
			f := newFace(client, locktest.Long, warlock.WithRetention(time.Hour))
			(&locktest.Retainer{Face: f, T: t, S: s, Scripts: redistest.CountScripts(client)}).Retain()
			return nil
		})
	}
}

// testNothingRuns closes a client with which prepare has locked, or waits: then
// done yields its error. It fails if goroutines of the library run for longer
// after that.
func testNothingRuns(t *testing.T, name string, prepare func(*testing.T, *redistest.Server, *redis.Client) (done <-chan error)) {
	const most, tries = 100 * time.Millisecond, 5
	t.Run(name, func(t *testing.T) {
		for n := 1; ; n++ { // a busy machine may be late
			s := redistest.Start(t)
			client := s.Client()
			done := prepare(t, s, client)
			redistest.Eventually(t, func() bool { return locktest.Mailboxes(t, s) >= 1 }, "it listens")
			took := locktest.Stopwatch(t)
			if err := client.Close(); err != nil {
				t.Fatal(err)
			}
			if done != nil {
				if err := locktest.Wait(t, done, "the wait ends"); !errors.Is(err, redis.ErrClosed) {
					t.Errorf("LockContext: %v", err)
				}
			}
			redistest.Eventually(t, func() bool { return locktest.LibraryGoroutine() == "" }, "nothing of the library runs")
			d := took()
			if d <= most {
				return
			}
			if n == tries {
				t.Fatalf("the last goroutine ended after %v", d)
			}
		}
	})
}

const giveUpName = "give up: " // and the name of a face

func init() {
	for name, newFace := range locktest.Faces {
		roles[giveUpName+name] = giveUpRole(newFace)
	}
}

// giveUpRole returns a role that waits in vain for a lock until it is told to
// give up, and ends at once.
func giveUpRole(newFace locktest.NewFace) func() {
	return func() { giveUp(newFace(roleClient(), roleTTL())) }
}

func giveUp(f locktest.Face) {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = fmt.Scanln() // until it is told to give up
		cancel()
	}()
	if err := f.LockContext(ctx); !errors.Is(err, context.Canceled) {
		fmt.Println(err)
	}
	os.Exit(0)
}

// A process that ends right after its LockContext failed leaves nothing in the
// queue.
func TestProcessThatGivesUpAndEnds(t *testing.T) {
	for name := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			const tries = 5
			for n := 1; ; n++ { // a busy machine may be late
				s := redistest.Start(t)
				locktest.Lock(t, locktest.NewMutex(s, locktest.Long))
				c := startChild(t, s, giveUpName+name, locktest.Long)
				locktest.Queues(t, s, 1)
				fmt.Fprintln(c.in)
				if err := locktest.Wait(t, c.exited, "the process ends"); err != nil {
					t.Fatal(err)
				}
				left := s.Do("ZCARD", locktest.Queue)
				if left == int64(0) {
					return
				}
				if n == tries {
					t.Fatalf("%v are left in the queue", left)
				}
			}
		})
	}
}
