package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests run holders in real processes and check only safety.
// internal/test/contract checks the timing.

// childAddr is the environment variable that passes the server's address to a child.
const childAddr = "WARLOCK_TEST_SERVER"

func childClient() *redis.Client {
	return redis.NewClient(&redis.Options{Addr: os.Getenv(childAddr),
		ReadTimeout: redistest.HangTimeout})
}

var holderKinds = map[string]locktest.NewLocker{
	"Mutex":     locktest.Lockers["Mutex"],
	"reader":    locktest.Lockers["Keyed reads"],
	"Semaphore": locktest.PermitLocker,
}

// holdUntilInput runs in a child. It locks and prints the token. When standard
// input is closed, the lease must have been lost.
func holdUntilInput(t *testing.T, newLocker locktest.NewLocker) {
	f := newLocker(childClient(), time.Second)
	l := locktest.MustLock(t, f)
	fmt.Println("token", l.Fence())
	_, _ = fmt.Scanln()
	for _, err := range []error{
		context.Cause(l.Context()), l.Extend(t.Context(), time.Minute), f.UnlockContext(t.Context()),
	} {
		if !errors.Is(err, warlock.ErrLeaseLost) {
			t.Errorf("got %v, want ErrLeaseLost", err)
		}
	}
}

// printed returns the rest of p's next output line that begins with prefix.
func printed(p *child.Process, prefix string) string {
	for {
		if rest, ok := strings.CutPrefix(p.Line(), prefix); ok {
			return rest
		}
	}
}

// eachHolder runs test, for each lock type, with a child that holds the lock.
// takeOver waits for the lock and checks that its token is higher than the child's.
func eachHolder(
	t *testing.T, test func(t *testing.T, p *child.Process, takeOver func() *warlock.Mutex),
) {
	for name, newLocker := range holderKinds {
		t.Run(name, func(t *testing.T) {
			if child.Role() != "" {
				holdUntilInput(t, newLocker)
				return
			}
			t.Parallel()
			s := redistest.Start(t)
			p := child.Rerun(t, childAddr+"="+s.Addr)
			token, err := strconv.ParseInt(printed(p, "token "), 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			test(t, p, func() *warlock.Mutex {
				m := locktest.NewMutex(s, locktest.LongTTL)
				if got := locktest.Lock(t, m).Fence(); got <= token {
					t.Errorf("got token %d after %d", got, token)
				}
				return m
			})
		})
	}
}

func TestHolderIsKilled(t *testing.T) {
	eachHolder(t, func(t *testing.T, p *child.Process, takeOver func() *warlock.Mutex) {
		p.Kill()
		locktest.Unlock(t, takeOver())
	})
}

// A process paused past its TTL finds its lease lost on resuming, and leaves the next holder alone.
func TestPromisePausedHolderSeesLeaseLost(t *testing.T) {
	eachHolder(t, func(t *testing.T, p *child.Process, takeOver func() *warlock.Mutex) {
		redistest.Stop(t, p.Cmd.Process)
		m := takeOver()
		redistest.Continue(t, p.Cmd.Process)
		p.CloseInput()
		p.WantExit(0)
		locktest.Unlock(t, m)
	})
}

// Readers and writers in several processes exclude each other, and their first lease IDs differ.
func TestPromiseExclusionOfReadersAndWritersInProcesses(t *testing.T) {
	if child.Role() != "" {
		contendInChild(t, childClient())
		return
	}
	s := redistest.Start(t)
	var children []*child.Process
	ids := make(map[string]bool)
	for range 3 {
		p := child.Rerun(t, childAddr+"="+s.Addr)
		children, ids[printed(p, "id ")] = append(children, p), true
	}
	if len(ids) != len(children) {
		t.Errorf("%d processes used the IDs %v", len(children), ids)
	}
	for _, p := range children {
		p.CloseInput()
	}
	for _, p := range children {
		p.WantExit(0)
	}
}

// contendInChild runs in a child. Holders count themselves in Redis to detect overlaps.
func contendInChild(t *testing.T, client *redis.Client) {
	defer client.Close()
	rw := warlock.NewRWMutex(client, locktest.Key, locktest.LongTTL)
	fmt.Println("id", locktest.RLock(t, rw).ID())
	locktest.RUnlock(t, rw)
	_, _ = fmt.Scanln() // all children begin together
	const writer = 1000
	hold := func(weight int64) func(context.Context) error {
		return func(ctx context.Context) error {
			n, err := client.IncrBy(ctx, "inside", weight).Result()
			if n > writer {
				t.Errorf("%d writers and %d readers hold the lock", n/writer, n%writer)
			}
			return errors.Join(err, client.DecrBy(ctx, "inside", weight).Err())
		}
	}
	var group sync.WaitGroup
	for range 3 {
		group.Go(func() {
			for range 20 {
				ctx := t.Context()
				if err := errors.Join(rw.RDo(ctx, hold(1)), rw.Do(ctx, hold(writer))); err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
}

// A process that is killed while it waits delays nobody, whichever master has the lock.
func TestPromiseExitOfAWaiterOnACluster(t *testing.T) {
	keys := []string{"b", "a"} // by the order of the masters
	if child.Role() != "" {
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: []string{os.Getenv(childAddr)}, ReadTimeout: redistest.HangTimeout,
		})
		for _, key := range keys {
			go warlock.NewMutex(client, key, locktest.LongTTL).Lock()
		}
		_, _ = fmt.Scanln()
		return
	}
	t.Parallel()
	d := twoMasters(t)
	var locks []*warlock.Mutex
	for _, key := range keys {
		m := warlock.NewMutex(d.client(t), key, locktest.LongTTL)
		locktest.Lock(t, m)
		locks = append(locks, m)
	}
	p := child.Rerun(t, childAddr+"="+d.masters[0].Addr)
	for i, s := range d.masters {
		redistest.Eventually(t, func() bool {
			records := s.Admin.HVals(t.Context(), "warlock:{"+keys[i]+"}:waiters").Val()
			return len(records) == 1 && strings.HasSuffix(records[0], " 1 w")
		}, "the master has seen the waiter's subscription")
	}
	p.Kill()
	for i, s := range d.masters {
		redistest.Eventually(t, func() bool { return locktest.Subscribers(t, s) == 0 }, "it is gone")
		locktest.Unlock(t, locks[i])
		if locked, err := locks[i].TryLockContext(t.Context()); !locked {
			t.Fatalf("the dead waiter has the lock on %q: %v", keys[i], err)
		}
		locktest.Unlock(t, locks[i])
	}
}
