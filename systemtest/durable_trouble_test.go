package systemtest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests are of WithReplicas while something goes wrong.

// blocked waits until the server has so many clients that wait for replicas.
func blocked(t *testing.T, s *redistest.Server, n int) {
	t.Helper()
	redistest.Eventually(t, func() bool {
		return s.Info("blocked_clients") == fmt.Sprint(n)
	}, "%d clients wait for replicas", n)
}

// A master that becomes a replica while it waits for its replicas answers that it waits
// no more. A failover does so, and it is no reason to give up.
func TestMasterIsDemotedWhileItWaits(t *testing.T) {
	for name, call := range map[string]func(*warlock.Mutex) error{
		"Lock":        func(m *warlock.Mutex) error { m.Lock(); return nil },
		"LockContext": func(m *warlock.Mutex) error { return m.LockContext(t.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			master, replica := acknowledging(t)
			m := warlock.NewMutex(master.Client(), locktest.Key, locktest.Long, warlock.WithReplicas(1))
			locktest.Lock(t, m) // from now on the server knows the script
			locktest.Unlock(t, m)
			replica.Pause()
			done := locktest.Result(func() (err error) {
				if text := locktest.PanicOf(func() { err = call(m) }); text != "" {
					err = errors.New(text)
				}
				return err
			})
			blocked(t, master, 1)
			master.Do("REPLICAOF", "127.0.0.1", 1) // no server listens there
			master.Do("REPLICAOF", "NO", "ONE")
			replica.Resume()
			err := <-done
			// The replica may take longer to come back than a server waits.
			if name == "LockContext" && errors.Is(err, warlock.ErrNotDurable) {
				return
			}
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			m.Unlock()
		})
	}
}

// Requests with a WAIT follow a slot that was moved at once, as other requests do.
func TestReplicasWhenASlotHasMoved(t *testing.T) {
	t.Parallel() // a cluster takes two seconds to come up
	var servers []*redistest.Server
	for range 4 {
		servers = append(servers, redistest.StartNode(t, "--repl-diskless-sync-delay", "0"))
	}
	a, b := servers[0], servers[1]
	redistest.Cluster(t, a, b)
	for i, master := range []*redistest.Server{a, b} {
		attach(t, a, master, servers[2+i])
	}
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{a.Addr, b.Addr}})
	defer client.Close()
	k := warlock.NewKeyed(client, locktest.Prefix, locktest.Long, warlock.WithReplicas(1))
	m := warlock.NewMutex(client, locktest.Prefix+"42", locktest.Long, warlock.WithReplicas(1))
	use := map[string]func(when string){
		"Mutex": func(when string) {
			if ok, err := m.TryLockContext(locktest.Within(t)); !ok {
				t.Fatalf("the Mutex, %s: %v", when, err)
			}
			m.Unlock()
		},
		"Keyed": func(when string) {
			if ok, err := k.TryLockContext(locktest.Within(t), "42"); !ok {
				t.Fatalf("the Keyed, %s: %v", when, err)
			}
			k.Unlock("42")
		},
	}
	from, to := a, b
	if client.ClusterKeySlot(t.Context(), locktest.Prefix+"42").Val() > 8191 {
		from, to = b, a
	}
	for _, use := range use {
		use("before")
		redistest.MoveSlot(t, from, to, locktest.Prefix+"42", func() {})
		use("after the slot has moved")
		from, to = to, from
	}
}

// attach makes a node a replica of a master of the cluster that first is of.
func attach(t *testing.T, first, master, replica *redistest.Server) {
	t.Helper()
	redistest.Meet(t, first, replica)
	id, _ := master.Do("CLUSTER", "MYID").(string)
	redistest.Eventually(t, func() bool {
		return replica.Client().ClusterReplicate(t.Context(), id).Err() == nil
	}, "the node becomes a replica")
	redistest.Eventually(t, func() bool {
		return master.Do("WAIT", 1, 100) == int64(1)
	}, "it acknowledges")
}

// Observers are told of one call, however often Lock tries.
func TestObserverOfALockThatTriesAgain(t *testing.T) {
	eachDurable(t, time.Second, func(t *testing.T, _ locktest.Face, master, replica *redistest.Server) {
		n := new(locktest.Notebook)
		m := warlock.NewMutex(master.Client(), locktest.Key, time.Second,
			warlock.WithReplicas(1), warlock.WithObserver(n))
		replica.Pause()
		locked := locktest.Result(func() error { m.Lock(); return nil })
		redistest.Eventually(t, func() bool { return len(n.Copied()) > 0 }, "it waits")
		replica.Resume()
		<-locked
		m.Unlock()
		n.Want(t, "waiting, acquired by free, released")
	})
}

// A breaker is a hook that breaks the request by which a waiter makes sure of its grant: the
// first that the client sends after told.
type breaker struct {
	asked  atomic.Int64 // when the client last sent a request, in ns of Unix time
	armed  atomic.Bool
	breaks func() // called with that request
}

func (b *breaker) pipeline(
	ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
) error {
	b.asked.Store(time.Now().UnixNano())
	if !b.armed.Swap(false) {
		return next(ctx, cmds)
	}
	b.breaks()
	for _, cmd := range cmds {
		cmd.SetErr(io.EOF)
	}
	return io.EOF
}

// told waits until a waiter knows that it will be told of its grant: it asks no more.
func (b *breaker) told(t *testing.T) {
	t.Helper()
	const longest = 200 * time.Millisecond // between two requests of a waiter that is not told
	redistest.Eventually(t, func() bool {
		last := b.asked.Load()
		return last != 0 && time.Now().UnixNano()-last > int64(longest)
	}, "the waiter asks no more")
	b.armed.Store(true)
}

// breaking returns a master with a replica, and a client of it that b breaks.
func breaking(
	t *testing.T, breaks func(),
) (b *breaker, master *redistest.Server, client *redis.Client) {
	t.Helper()
	master, _ = acknowledging(t)
	client, b = master.Client(locktest.NoRetries), &breaker{breaks: breaks}
	client.AddHook(redistest.Hook{Pipeline: b.pipeline})
	return b, master, client
}

// A waiter that is told of its grant, and cannot make sure of it, waits on.
func TestGrantCannotBeConfirmed(t *testing.T) {
	b, master, client := breaking(t, func() {})
	n := new(locktest.Notebook)
	m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithReplicas(1), warlock.WithObserver(n))
	holder := warlock.NewMutex(master.Client(), locktest.Key, locktest.Long)
	holder.Lock()
	got := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
	b.told(t)
	holder.Unlock()
	if err := <-got; err != nil {
		t.Fatal(err)
	}
	if b.armed.Load() {
		t.Error("the grant was not made sure of")
	}
	m.Unlock()
	n.Want(t, "waiting, acquired by queued, released")
	locktest.OnlyFence(t, master)
}

// A hook of the client that ends the goroutine of the request leaves no lock taken.
func TestGoroutineEndsWhileAGrantIsConfirmed(t *testing.T) {
	b, master, client := breaking(t, runtime.Goexit)
	m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithReplicas(1))
	holder := warlock.NewMutex(master.Client(), locktest.Key, locktest.Long)
	holder.Lock()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = m.Do(context.Background(), func(context.Context) error { return nil })
	}()
	b.told(t)
	holder.Unlock()
	<-ended
	if b.armed.Load() {
		t.Error("the grant was not made sure of")
	}
	redistest.Eventually(t, func() bool { return master.Get(locktest.Key) == "" }, "the lock is free")
	if ok, err := m.TryLockContext(locktest.Within(t)); !ok {
		t.Errorf("TryLockContext: %v", err)
	} else {
		m.Unlock()
	}
}

// A context that ends while the server waits for replicas ends the call. The lock is
// free soon.
func TestContextEndsWhileReplicasAreWaitedFor(t *testing.T) {
	eachDurable(t, locktest.Long, func(t *testing.T, f locktest.Face, master, replica *redistest.Server) {
		replica.Pause()
		defer replica.Resume()
		ctx, cancel := context.WithCancel(t.Context())
		got := locktest.Result(func() error { return f.LockContext(ctx) })
		blocked(t, master, 1)
		counted := locktest.Stopwatch(t)
		cancel()
		if err := <-got; !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrNotDurable) {
			t.Errorf("LockContext: %v", err)
		}
		if took := counted(); took > 500*time.Millisecond {
			t.Errorf("LockContext took %v after the end of its context", took)
		}
		redistest.Eventually(t, func() bool { return master.Get(locktest.Prefix+"42") == "" }, "the lock is free")
	})
}

// The server waits for a shorter time than the client reads. So an answer that replicas
// are missing is not taken for a broken connection.
func TestReplicasAndReadTimeouts(t *testing.T) {
	for name, read := range map[string]time.Duration{
		"short": 100 * time.Millisecond, "none": -1, "none and no deadline": -2,
	} {
		for _, minds := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", minds contexts: ", minds), func(t *testing.T) {
				t.Parallel() // it mostly waits
				master, replica := acknowledging(t)
				client := master.Client(func(o *redis.Options) {
					o.ReadTimeout, o.ContextTimeoutEnabled = read, minds
				})
				m := warlock.NewMutex(client, locktest.Key, time.Second, warlock.WithReplicas(1))
				locked := locktest.Result(func() error { m.Lock(); return nil })
				_ = locktest.Wait(t, locked, "the replica has the lock") // it may miss a wait of 50 ms
				m.Unlock()
				replica.Pause()
				defer replica.Resume()
				counted := locktest.Stopwatch(t)
				if err := m.LockContext(locktest.Within(t)); !errors.Is(err, warlock.ErrNotDurable) {
					t.Errorf("LockContext: %v, want ErrNotDurable", err)
				}
				if ok, err := m.TryLockContext(locktest.Within(t)); ok || !errors.Is(err, warlock.ErrNotDurable) {
					t.Errorf("TryLockContext: %t, %v, want ErrNotDurable", ok, err)
				}
				if took := counted(); took > 2*time.Second {
					t.Errorf("two tries took %v", took)
				}
			})
		}
	}
}

// A LockAll that finds too few replicas leaves nothing.
func TestLockAllNeedsReplicas(t *testing.T) {
	master, replica := acknowledging(t)
	k := warlock.NewKeyed(master.Client(), locktest.Prefix, time.Second, warlock.WithReplicas(1))
	replica.Pause()
	defer replica.Resume()
	ids := []string{"1", "2", "3", "4", "5", "6", "7", "8", "9"}
	if _, err := k.LockAll(locktest.Within(t), ids...); !errors.Is(err, warlock.ErrNotDurable) {
		t.Errorf("LockAll: %v", err)
	}
	err := k.DoAll(locktest.Within(t), ids, func(context.Context) error { return errors.New("it ran") })
	if !errors.Is(err, warlock.ErrNotDurable) {
		t.Errorf("DoAll: %v", err)
	}
	locktest.Unused(t, k)
	locktest.OnlyFence(t, master)
}

// An Extend that too few replicas have leaves the lease as it was.
func TestExtendNeedsTheReplica(t *testing.T) {
	eachDurable(t, 2*time.Second, func(t *testing.T, f locktest.Face, _, replica *redistest.Server) {
		if err := f.LockContext(locktest.Within(t)); err != nil {
			t.Fatal(err)
		}
		lease := f.Lease()
		replica.Pause()
		defer replica.Resume()
		deadline := lease.Deadline()
		err := lease.Extend(locktest.Within(t), locktest.Long)
		if !errors.Is(err, warlock.ErrNotDurable) || lease.Deadline().Sub(deadline) > time.Second {
			t.Errorf("%v; the deadline moved by %v", err, lease.Deadline().Sub(deadline))
		}
		f.Unlock()
	})
}

// A connection that breaks between the answer to a request and that to its WAIT tells
// nothing of replicas.
func TestConnectionBreaksBeforeTheAnswerToWait(t *testing.T) {
	master, replica := acknowledging(t)
	replica.Pause()
	m := warlock.NewMutex(master.Client(), locktest.Key, locktest.Long, warlock.WithReplicas(1))
	got := locktest.Result(func() error { return m.LockContext(locktest.Within(t)) })
	blocked(t, master, 1)
	master.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
	select {
	case err := <-got:
		t.Fatalf("LockContext: %v", err)
	case <-time.After(100 * time.Millisecond): // it tries again
	}
	replica.Resume()
	if err := <-got; err != nil && !errors.Is(err, warlock.ErrNotDurable) {
		t.Fatal(err)
	} else if err == nil {
		if replica.Get(locktest.Key) == "" {
			t.Error("the replica has no lock")
		}
		m.Unlock()
	}
}

// A closed client is an error at once, and nothing is waited for.
func TestReplicasAndAClosedClient(t *testing.T) {
	for name, kind := range locktest.Kinds {
		t.Run(name, func(t *testing.T) {
			client := redistest.Start(t).Client()
			f, _ := kind(client, locktest.Long, warlock.WithReplicas(1)).Lock("42")
			if err := client.Close(); err != nil {
				t.Fatal(err)
			}
			for call, err := range map[string]error{
				"LockContext": f.LockContext(locktest.Within(t)),
				"TryLockContext": func() error {
					_, err := f.TryLockContext(locktest.Within(t))
					return err
				}(),
			} {
				if !errors.Is(err, redis.ErrClosed) || errors.Is(err, warlock.ErrNotDurable) {
					t.Errorf("%s: %v, want ErrClosed", call, err)
				}
			}
			if locktest.PanicOf(f.Lock) == "" {
				t.Error("Lock did not panic")
			}
		})
	}
}
