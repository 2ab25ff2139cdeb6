package systemtest

import (
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A break of the mailbox recalls all that is idle.
func TestRetainedLockGoesBackWhenTheMailboxBreaks(t *testing.T) {
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			s := redistest.Start(t)
			r := locktest.NewRetainer(t, s, newFace, locktest.Long)
			r.Retain()
			s.Do("CLIENT", "KILL", "TYPE", "pubsub")
			r.WantGone("a recall may have been lost")
			redistest.Eventually(t, func() bool { return r.Process.InUse() == 0 }, "no id is in use")
		})
	}
}

// A message is lost, and the lock goes back at its next tick all the same.
func TestPromiseARetainedLockIsGivenBackThoughNobodyIsTold(t *testing.T) {
	s := redistest.Start(t)
	s.Do("ACL", "SETUSER", "billing", "on", ">secret", "~*", "&*", "+@all", "-publish")
	const ttl = 3 * time.Second
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			s.Do("FLUSHALL")
			r := locktest.NewRetainer(t, s, newFace, ttl)
			r.Retain()
			silent := s.Client(func(o *redis.Options) { o.Username, o.Password = "billing", "secret" })
			other := locktest.Faces["Mutex"](silent, ttl)
			took := locktest.Stopwatch(t)
			locktest.LockFace(t, other)
			if d := took(); d > ttl/3+200*time.Millisecond {
				t.Errorf("the lock was given back after %v, want within a third of the ttl", d)
			}
			locktest.UnlockFace(t, other)
		})
	}
}

// A process that retains a lock and is killed, or stopped, holds others up for its
// ttl at most.
func TestRetainerIsKilled(t *testing.T) {
	t.Parallel() // it mostly waits
	for how, end := range map[string]func(*child){"killed": (*child).kill, "stopped": (*child).stop} {
		for name := range locktest.Faces {
			t.Run(name+", "+how, func(t *testing.T) {
				t.Parallel()
				const ttl = 3 * time.Second
				s := redistest.Start(t)
				c := startChild(t, s, retaining(name), ttl)
				fence, _ := c.held()
				end(c)
				dead := locktest.Stopwatch(t)
				m := locktest.NewMutex(s, ttl)
				if m.TryLock() {
					t.Fatal("the lock of a retainer was taken")
				}
				if err := m.LockContext(locktest.Within(t)); err != nil {
					t.Fatal(err)
				}
				if after := dead(); after > ttl+200*time.Millisecond {
					t.Errorf("taken over %v later, want within the ttl and 200 ms", after)
				}
				if got := m.Lease().Fence(); got <= fence {
					t.Errorf("the token %d is not above %d", got, fence)
				}
			})
		}
	}
}

// retaining returns the role that retains a face.
func retaining(face string) (role string) { return "retain " + face }

func init() {
	for name, newFace := range locktest.Faces {
		roles[retaining(name)] = func() {
			client := redis.NewClient(&redis.Options{Addr: os.Getenv(addrVar)})
			scripts := redistest.CountScripts(client)
			retain(newFace(client, roleTTL(), warlock.WithRetention(time.Hour)), scripts)
		}
	}
}

// retain retains f, and says so. It goes on to use f until it is killed.
func retain(f locktest.Face, scripts *atomic.Int64) {
	for said := false; ; time.Sleep(10 * time.Millisecond) {
		before := scripts.Load()
		f.Lock()
		fence := f.Lease().Fence()
		f.Unlock()
		if !said && scripts.Load() == before {
			said = true
			fmt.Println("held", fence, "-")
		}
	}
}

// On a cluster, the messages of a lock's node reach the holder, wherever it
// listens.
func TestRetainedLockOnACluster(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	a, b := redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, a, b)
	newClient := func() *redis.ClusterClient {
		c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
		t.Cleanup(func() { _ = c.Close() }) // once
		return c
	}
	other := newClient()
	for name, newFace := range locktest.Faces {
		for way, take := range locktest.Takings {
			client := newClient()
			scripts := new(atomic.Int64)
			client.AddHook(redistest.Counting(scripts))
			r := &locktest.Retainer{Face: newFace(client, locktest.Long, warlock.WithRetention(time.Hour)), T: t, S: a, Scripts: scripts}
			redistest.Eventually(t, func() bool { return r.Asks(r.Use) == 0 }, "the lock is retained")
			m := locktest.Faces["Mutex"](other, locktest.Long)
			// A try waits for the holder for a moment only: a busy machine may need several.
			taken := func() bool { return take(m) == nil }
			redistest.Eventually(t, taken, "%s, %s: the other has it", name, way)
			locktest.UnlockFace(t, m)
		}
	}
}

// Tokens of relocks do not run ahead of the server's clock: another process has a
// higher one even if the server has lost all that it knew.
func TestPromiseTokensRiseOverRelocksThatTheServerForgot(t *testing.T) {
	s := redistest.Start(t)
	other := locktest.Faces["Mutex"](s.Client(), locktest.Long)
	locktest.LockFace(t, other) // connects
	locktest.UnlockFace(t, other)
	r := locktest.NewRetainer(t, s, locktest.Faces["Mutex"], locktest.Long)
	r.Retain()
	var last int64
	for range 40_000 {
		r.Lock()
		last = r.Lease().Fence()
		r.Unlock()
	}
	s.Do("FLUSHALL")
	if next := locktest.LockFace(t, other); next.Fence() <= last {
		t.Errorf("another process got token %d after %d", next.Fence(), last)
	}
}
