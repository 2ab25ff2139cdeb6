package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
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

// A process paused past its TTL finds its lease lost on resuming, and leaves the next holder alone.
func TestPromisePausedHolderSeesLeaseLost(t *testing.T) {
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
			must(t, err)
			redistest.Stop(t, p.Cmd.Process)
			m := locktest.NewMutex(s, locktest.LongTTL)
			if got := locktest.Lock(t, m).Fence(); got <= token {
				t.Errorf("got token %d after %d", got, token)
			}
			redistest.Continue(t, p.Cmd.Process)
			p.CloseInput()
			p.WantExit(0)
			locktest.Unlock(t, m)
		})
	}
}

// Two runs of one program must not take each other's leases for their own.
func TestPromiseProcessesUseDifferentIDs(t *testing.T) {
	if child.Role() != "" {
		m := warlock.NewMutex(childClient(), locktest.Key, locktest.LongTTL)
		fmt.Println("id", locktest.Lock(t, m).ID())
		locktest.Unlock(t, m)
		return
	}
	env := childAddr + "=" + redistest.Start(t).Addr
	if id := printed(child.Rerun(t, env), "id "); id == printed(child.Rerun(t, env), "id ") {
		t.Errorf("both processes used the ID %s", id)
	}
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
