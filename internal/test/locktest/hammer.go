package locktest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A Load describes the goroutines of Hammer.
type Load struct {
	IDs              int // locks in each process
	Readers, Writers int // goroutines for each ID in each process
	Iterations       int // acquisitions by each goroutine

	// MaxIdle is how long a lock may stay unused while a goroutine is blocked in
	// Lock. It is checked only in a bubble.
	MaxIdle time.Duration
}

// Hammer runs readers and writers on the locks of processes. It checks mutual
// exclusion, fencing tokens and l.MaxIdle, and that no ID is in use at the end.
func Hammer(t *testing.T, processes []Process, l Load) {
	t.Helper()
	var group sync.WaitGroup
	sections := make([]*section, l.IDs)
	for i := range sections {
		sections[i] = &section{t: t}
		for j, p := range processes {
			l.start(&group, sections[i], p, i, j)
		}
	}
	awaitWorkers(t, &group, sections)
	for i, sec := range sections {
		if redistest.InVirtualTime() && sec.longestIdle > l.MaxIdle {
			t.Errorf("lock %d was unused for %v while Lock was blocked, want at most %v",
				i, sec.longestIdle, l.MaxIdle)
		}
	}
	for _, p := range processes {
		p.AssertUnused(t)
	}
}

// awaitWorkers waits for group, and panics if the workers stop making progress.
func awaitWorkers(t *testing.T, group *sync.WaitGroup, sections []*section) {
	done := Go(func() error { group.Wait(); return nil })
	for before := 0; ; {
		select {
		case <-done:
			return
		case <-time.After(redistest.HangTimeout):
		}
		entries := 0
		for _, sec := range sections {
			sec.update(func() { entries += sec.entries })
		}
		if entries == before {
			// t.Fatal would close the clients, and a waiter's panic would hide
			// the cause.
			debug.SetTraceback("all")
			panic(fmt.Sprintf("%s: no goroutine got a lock for %v", t.Name(), redistest.HangTimeout))
		}
		before = entries
	}
}

// start starts the readers and writers for one ID in p, whose index is process.
func (l Load) start(group *sync.WaitGroup, sec *section, p Process, id, process int) {
	writes, reads := p.Lock(strconv.Itoa(id))
	seeds := rand.New(rand.NewPCG(uint64(id), uint64(process)))
	written := 0 // guarded only by the lock under test, for the race detector
	run := func(f Locker, use func()) {
		w := worker{f, sec, rand.New(rand.NewPCG(seeds.Uint64(), 0))}
		group.Go(func() {
			for range l.Iterations {
				w.iterate(use)
			}
		})
	}
	for range l.Writers {
		run(writes, func() { written++ })
	}
	for i := 0; i < l.Readers && reads.Exists(); i++ {
		run(reads, func() { runtime.KeepAlive(written) })
	}
}

// A worker is one goroutine of Hammer. Its delays are whole milliseconds, so
// that timeouts coincide with unlocks in a bubble.
type worker struct {
	locker Locker
	sec    *section
	random *rand.Rand
}

// iterate acquires the lock, calls use, and holds the lock for up to 2 ms.
func (w worker) iterate(use func()) {
	for !w.attempt() {
	}
	use() // outside of enter and leave, whose mutex would hide a data race
	w.sec.enter(w.locker)
	time.Sleep(time.Duration(w.random.IntN(3)) * time.Millisecond)
	w.sec.leave(w.locker)
	use()
	w.locker.Unlock()
}

// attempt calls a random locking method and reports whether it succeeded.
func (w worker) attempt() bool {
	timeout := time.Duration(w.random.IntN(5)) * time.Millisecond
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	switch w.random.IntN(4) {
	case 0:
		return w.locker.TryLock()
	case 1:
		ok, err := w.locker.TryLockContext(ctx)
		return ok && err == nil
	case 2:
		return w.locker.LockContext(ctx) == nil
	}
	w.sec.update(func() { w.sec.blocked++ })
	w.locker.Lock()
	w.sec.update(func() { w.sec.blocked-- })
	return true
}

// A section is the critical section that the lock of one ID protects.
type section struct {
	t *testing.T

	mu               sync.Mutex // guards the fields below
	readers, writers int        // current holders
	blocked          int        // goroutines blocked in Lock
	entries          int
	fence            int64 // the last writer's token
	idleSince        time.Time
	longestIdle      time.Duration
}

// update calls change with mu held, and measures idle time.
func (sec *section) update(change func()) {
	sec.mu.Lock()
	defer sec.mu.Unlock()
	if sec.blocked > 0 && sec.readers+sec.writers == 0 {
		sec.longestIdle = max(sec.longestIdle, time.Since(sec.idleSince))
	} else {
		sec.idleSince = time.Now()
	}
	change()
}

func (sec *section) enter(f Locker) {
	fence := f.Lease().Fence()
	sec.update(func() {
		if sec.writers > 0 || !f.IsReader() && sec.readers > 0 {
			sec.t.Errorf("lock also held by %d readers and %d writers", sec.readers, sec.writers)
		}
		if fence <= sec.fence {
			sec.t.Errorf("got token %d after a writer had %d", fence, sec.fence)
		}
		sec.entries++
		if f.IsReader() {
			sec.readers++
		} else {
			sec.writers++
			sec.fence = fence
		}
	})
}

func (sec *section) leave(f Locker) {
	sec.update(func() {
		if f.IsReader() {
			sec.readers--
		} else {
			sec.writers--
		}
	})
}
