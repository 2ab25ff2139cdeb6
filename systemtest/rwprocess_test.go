package systemtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Readers and writers in processes of their own.

func roleRW(client redis.UniversalClient) *warlock.RWMutex {
	return warlock.NewRWMutex(client, locktest.Key, roleTTL())
}

// visitRole reads and writes many times from some goroutines, counts itself in
// Redis as one or as 10000, and says what it found wrong.
func visitRole() {
	ctx, client := context.Background(), roleClient()
	rw := roleRW(client)
	visit := func(weight, most int64) error {
		n, err := client.IncrBy(ctx, "inside", weight).Result()
		if err == nil && (n > most || weight > 1 && n != weight) {
			err = fmt.Errorf("%d inside, beside %d", n, weight)
		}
		if err == nil {
			_, err = client.DecrBy(ctx, "inside", weight).Result()
		}
		return err
	}
	const goroutines = 4
	done := make(chan error, goroutines)
	for range goroutines {
		go func() {
			for range 60 {
				var err error
				if rand.N(4) == 0 {
					rw.Lock()
					err = visit(10000, 10000)
					rw.Unlock()
				} else {
					rw.RLock()
					err = visit(1, 9999)
					rw.RUnlock()
				}
				if err != nil {
					done <- err
					return
				}
			}
			done <- nil
		}()
	}
	for range goroutines {
		if err := <-done; err != nil {
			fmt.Println("wrong:", err)
			return
		}
	}
	fmt.Println("done")
}

// Promise: exclusion of readers and writers, between processes.
func TestPromiseExclusionOfReadersAndWritersInProcesses(t *testing.T) {
	s := redistest.Start(t)
	const n = 4
	said := make(chan string, n) // by whichever is first: one that finds something wrong leaves the others waiting
	for range n {
		c := startChild(t, s, "visit", locktest.Long)
		go func() {
			err := <-c.exited
			select {
			case line := <-c.lines:
				said <- line
			default:
				said <- fmt.Sprint("nothing, ", err, ", ", c.stderr)
			}
		}()
	}
	for range n {
		if got := locktest.Wait(t, said, "a child is done"); got != "done" {
			t.Fatalf("a child says %q", got)
		}
	}
	s.Do("DEL", "inside")
	locktest.OnlyFence(t, s)
}

// Promise: readers have deadlines of their own. The share of one that was
// killed ends at its own deadline, whatever the others do: a writer that waits
// holds within that ttl of the last of the others leaving.
func TestPromiseReadersHaveDeadlinesOfTheirOwn(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = locktest.Short
	s := redistest.Start(t)
	other := locktest.NewRW(s, locktest.Long)
	locktest.RLock(t, other)
	c := startChild(t, s, holding("RWMutex reads"), ttl)
	fence, id := c.held()
	writer := locktest.NewRW(s, locktest.Long)
	done := locktest.Result(func() error { return writer.LockContext(locktest.Within(t)) })
	locktest.Queues(t, s, 1)
	deadline := func() float64 {
		score, ok := s.Do("ZSCORE", locktest.Readers, id).(float64)
		if !ok {
			t.Fatal("the share of a living process ended")
		}
		return score
	}
	first := deadline()
	redistest.Eventually(t, func() bool { return deadline() >= first+float64((2*ttl).Milliseconds()) }, "it is renewed for a while")
	c.kill()
	dead := locktest.Stopwatch(t)
	locktest.RUnlock(t, other) // the writer may be asleep until this one's deadline
	if err := locktest.Wait(t, done, "the writer has the lock"); err != nil {
		t.Fatal(err)
	}
	if after := dead(); after > ttl+200*time.Millisecond {
		t.Errorf("taken over %v after the kill, want within the ttl and 200 ms", after)
	}
	if got := writer.Lease().Fence(); got <= fence {
		t.Errorf("the token %d is not above %d", got, fence)
	}
	writer.Unlock()
	locktest.OnlyFence(t, s)
}

// A reader that is killed while others renew and read on has no share after its
// deadline.
func TestReaderIsKilledWhileOthersRenew(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = 3 * time.Second
	s := redistest.Start(t)
	other := locktest.NewRW(s, ttl)
	l := locktest.RLock(t, other)
	c := startChild(t, s, holding("RWMutex reads"), ttl)
	_, id := c.held()
	c.kill()
	dead := locktest.Stopwatch(t)
	redistest.Eventually(t, func() bool { return s.Do("ZSCORE", locktest.Readers, id) == nil }, "its share has ended")
	if after := dead(); after > ttl+ttl/2 { // the other renews each third of its ttl
		t.Errorf("its share ended after %v", after)
	}
	if l.Context().Err() != nil || locktest.Reads(s) != 1 {
		t.Error("the other's share ended too")
	}
	locktest.RUnlock(t, other)
	locktest.LockOnce(t, locktest.NewMutex(s, locktest.Long))
}

// Readers and writers that wait when a writer is killed hold within its ttl.
func TestWriterIsKilledBeforeReaders(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = 2 * time.Second
	s := redistest.Start(t)
	c := startChild(t, s, holding("Mutex"), ttl)
	fence, _ := c.held()
	var done []<-chan error
	mutexes := []*warlock.RWMutex{locktest.NewRW(s, ttl), locktest.NewRW(s, ttl)}
	for _, rw := range mutexes {
		done = append(done, locktest.Result(func() error { return rw.RLockContext(locktest.Within(t)) }))
	}
	locktest.Queues(t, s, len(mutexes))
	c.kill()
	dead := locktest.Stopwatch(t)
	for i, rw := range mutexes {
		if err := locktest.Wait(t, done[i], "the reader has the lock"); err != nil {
			t.Fatal(err)
		}
		if after := dead(); after > ttl+200*time.Millisecond {
			t.Errorf("taken over %v after the kill, want within the ttl and 200 ms", after)
		}
		if got := rw.RLease().Fence(); got <= fence {
			t.Errorf("the token %d is not above %d", got, fence)
		}
	}
	for _, rw := range mutexes {
		locktest.RUnlock(t, rw)
	}
	locktest.OnlyFence(t, s)
}

// Readers behind a waiting writer that is killed hold when it is found dead.
func TestWaitingWriterIsKilledBeforeReaders(t *testing.T) {
	const ttl = locktest.Short
	s := redistest.Start(t)
	holder, reader := locktest.NewRW(s, locktest.Long), locktest.NewRW(s, ttl)
	locktest.RLock(t, holder)
	c := startChild(t, s, holding("Mutex"), ttl)
	locktest.Queues(t, s, 1)
	done := locktest.Result(func() error { return reader.RLockContext(locktest.Within(t)) })
	locktest.Queues(t, s, 2)
	c.kill()
	dead := locktest.Stopwatch(t)
	if err := locktest.Wait(t, done, "the reader has the lock"); err != nil {
		t.Fatal(err)
	}
	if after := dead(); after > ttl+ttl/2+200*time.Millisecond { // it asks each third of its ttl
		t.Errorf("the reader had the lock %v after the kill", after)
	}
	locktest.RUnlock(t, reader)
	locktest.RUnlock(t, holder)
	locktest.OnlyFence(t, s)
}
