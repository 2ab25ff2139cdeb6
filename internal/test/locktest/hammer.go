package locktest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Here many goroutines of several clients lock and unlock at once, and each
// checks an invariant that an overlap would break.

// writer is what a goroutine that writes adds to the number of those inside. A
// goroutine that reads adds 1.
const writer = 10000

// A section is what the lock of one id protects.
type section struct {
	t      *testing.T
	inside atomic.Int64 // readers + writer * writers
	fence  atomic.Int64 // the token of the last that wrote
	visits atomic.Int64 // of readers and writers
	writes atomic.Int64
	count  atomic.Int64 // of writes, each counted in two steps
}

// read is what a reader does in sec under l.
func (sec *section) read(l *warlock.Lease) {
	if n := sec.inside.Add(1); n < 1 || n >= writer {
		sec.t.Errorf("a reader found %d", n)
	}
	if last := sec.fence.Load(); l.Fence() <= last {
		sec.t.Errorf("a reader's token %d, after a writer's %d", l.Fence(), last)
	}
	linger()
	sec.visits.Add(1)
	sec.inside.Add(-1)
}

// write is what a writer does in sec under l.
func (sec *section) write(l *warlock.Lease) {
	if n := sec.inside.Add(writer); n != writer {
		sec.t.Errorf("a writer found %d", n)
	}
	if last := sec.fence.Swap(l.Fence()); l.Fence() <= last {
		sec.t.Errorf("a writer's token %d, after another's %d", l.Fence(), last)
	}
	n := sec.count.Load()
	linger()
	sec.count.Store(n + 1)
	sec.writes.Add(1)
	sec.visits.Add(1)
	sec.inside.Add(-writer)
}

// linger lets other goroutines run for a while.
func linger() {
	for range rand.N(100) {
		runtime.Gosched()
	}
}

// A Load is how many goroutines use how many locks, and how often.
type Load struct {
	IDs              int // of each process
	Readers, Writers int // of each id in each process
	Visits           int // of each reader and writer
}

// Hammer lets goroutines read and write under the locks of some processes, and
// returns when each goroutine has done so often enough.
func Hammer(t *testing.T, processes []Process, l Load) {
	t.Helper()
	var group sync.WaitGroup
	sections := make([]*section, l.IDs)
	for i := range sections {
		sections[i] = &section{t: t}
		for _, p := range processes {
			l.start(&group, sections[i], p, strconv.Itoa(i))
		}
	}
	awaitVisits(t, &group, sections)
	for i, sec := range sections {
		want := int64(len(processes) * l.Writers * l.Visits)
		if count, writes := sec.count.Load(), sec.writes.Load(); count != want || writes != want {
			t.Errorf("id %d: %d writes were counted and %d made, want %d", i, count, writes, want)
		}
	}
	for _, p := range processes {
		p.Unused(t)
	}
}

// awaitVisits waits for group as long as its goroutines get into sections. So a
// slow machine may take its time, and a lock that is stuck fails the test.
func awaitVisits(t *testing.T, group *sync.WaitGroup, sections []*section) {
	done := Result(func() error { group.Wait(); return nil })
	const interval = redistest.Patience / 2 // a stall of Patience covers a whole one
	for before := int64(0); ; {
		select {
		case <-done:
			return
		case <-time.After(interval):
		}
		var visits int64
		for _, sec := range sections {
			visits += sec.visits.Load()
		}
		if visits == before {
			// t.Fatal would close the clients, and the panic of a waiter would hide why.
			debug.SetTraceback("all")
			panic(fmt.Sprintf("%s: no goroutine got the lock for %v", t.Name(), interval))
		}
		before = visits
	}
}

// start starts the readers and the writers of one id in p.
func (l Load) start(group *sync.WaitGroup, sec *section, p Process, id string) {
	writes, reads := p.Lock(id)
	inProcess := 0 // guarded by the lock: the race detector checks that it is
	for range l.Writers {
		group.Go(func() {
			repeat(l.Visits, writes, func() {
				inProcess++
				sec.write(writes.Lease())
			})
		})
	}
	if !reads.Exists() {
		return
	}
	for range l.Readers {
		group.Go(func() {
			repeat(l.Visits, reads, func() {
				if inProcess > l.Writers*l.Visits {
					sec.t.Errorf("%d writes", inProcess)
				}
				sec.read(reads.Lease())
			})
		})
	}
}

// repeat locks f in random ways until it has visited visits times.
func repeat(visits int, f Face, visit func()) {
	for n := 0; n < visits; {
		if ways[rand.N(len(ways))](f) {
			visit()
			f.Unlock()
			n++
		}
	}
}

// ways are the ways to lock a face. Each reports whether it locked.
var ways = []func(f Face) bool{
	func(f Face) bool { f.Lock(); return true },
	func(f Face) bool { return f.TryLock() },
	func(f Face) bool {
		ctx, cancel := context.WithTimeout(context.Background(), rand.N(5*time.Millisecond))
		defer cancel()
		return f.LockContext(ctx) == nil
	},
	func(f Face) bool {
		ctx, cancel := context.WithTimeout(context.Background(), rand.N(time.Millisecond))
		defer cancel()
		ok, err := f.TryLockContext(ctx)
		return ok && err == nil
	},
}
