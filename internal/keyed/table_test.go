package keyed

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// heapUsed returns the size of the live heap.
func heapUsed() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // frees what the first cycle finalized
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// newTable returns a table with the prefix "invoice:".
func newTable(client redis.UniversalClient, ttl, retention time.Duration) *Table {
	return New(client, "invoice:", ttl, &lock.Options{
		Clock: lock.RealClock, Settings: lock.Settings{Retention: retention},
	})
}

// An unused ID takes no memory, whatever the peak was and even if others stay in use.
func TestMemoryAfterAPeak(t *testing.T) {
	redistest.SkipUnlessLong(t)
	const peak = 100_000
	for _, stay := range []int{0, 1, 100} {
		t.Run(fmt.Sprint(stay, " stay"), func(t *testing.T) {
			client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"}) // never dialed
			defer client.Close()
			table := newTable(client, time.Minute, 0)
			use := func(i int) *entry {
				e, err := table.entries.Ref(fmt.Sprint(i), table.open)
				if err != nil {
					t.Fatal(err)
				}
				return e
			}
			for i := range stay {
				use(-1 - i)
			}
			before := heapUsed()
			entries := make([]*entry, peak)
			for i := range entries {
				entries[i] = use(i)
			}
			for _, e := range entries {
				e.Unref()
			}
			entries = nil
			if grown := heapUsed() - before; grown > peak {
				t.Errorf("heap grew by %d bytes after %d IDs, want under 1 per ID", grown, peak)
			}
			if table.Len() != stay {
				t.Errorf("%d ids are in use, want %d", table.Len(), stay)
			}
			for i := range stay {
				id := fmt.Sprint(-1 - i)
				e := table.entries.Lookup(id)
				if e == nil {
					t.Fatalf("the id %s, which stayed in use, was forgotten", id)
				}
				e.Unref()
			}
			if table.Len() != 0 {
				t.Errorf("%d ids are in use, want none", table.Len())
			}
		})
	}
}

// An ID that had waiters takes no memory once it is unused, however long its TTL.
func TestMemoryAfterWaits(t *testing.T) {
	redistest.SkipUnlessLong(t)
	const n, enough = 1000, 400 // bytes per ID; a lock takes many times that
	redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
		table := newTable(s.Client(), 24*time.Hour, 0)
		use := func(from int) {
			for i := range n {
				id := fmt.Sprint(from + i)
				table.Lock(id, lock.Write)
				ctx, giveUp := context.WithCancel(t.Context())
				served, givenUp := make(chan error, 1), make(chan error, 1)
				go func() { served <- table.LockContext(t.Context(), id, lock.Write, lock.WaitLimit{}) }()
				go func() { givenUp <- table.LockContext(ctx, id, lock.Write, lock.WaitLimit{}) }()
				s.WaitIdle()
				giveUp()
				if err := <-givenUp; !errors.Is(err, context.Canceled) {
					t.Fatal(err)
				}
				table.Unlock(id, lock.Write)
				if err := <-served; err != nil {
					t.Fatal(err)
				}
				table.Unlock(id, lock.Write)
			}
			s.WaitIdle()
			s.Do("FLUSHALL") // the server shares this heap
		}
		use(0) // connects
		before := heapUsed()
		use(n)
		if grown := heapUsed() - before; grown > enough*n {
			t.Errorf("heap grew by %d bytes after %d IDs, want under %d per ID", grown, n, enough)
		}
		if table.Len() != 0 {
			t.Errorf("%d ids are in use, want none", table.Len())
		}
		runtime.KeepAlive(table)
	})
}
