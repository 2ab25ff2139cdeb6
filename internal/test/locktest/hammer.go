package locktest

import (
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"
)

// A Load describes the goroutines of Hammer.
type Load struct {
	IDs              int // locks in each process
	Readers, Writers int // goroutines for each ID in each process
	Iterations       int // acquisitions by each goroutine
}

// Hammer makes readers and writers compete for the locks of processes. It checks mutual
// exclusion, that fencing tokens rise, and that no ID is in use at the end.
func Hammer(t *testing.T, processes []Process, l Load) {
	t.Helper()
	var group sync.WaitGroup
	for id := range l.IDs {
		sec := &section{t: t}
		for _, p := range processes {
			writes, reads := p.Lock(strconv.Itoa(id))
			written := 0 // guarded only by the lock under test, for the race detector
			for range l.Writers {
				group.Go(func() { sec.repeat(l.Iterations, writes, func() { written++ }) })
			}
			for i := 0; i < l.Readers && reads.Exists(); i++ {
				group.Go(func() { sec.repeat(l.Iterations, reads, func() { runtime.KeepAlive(written) }) })
			}
		}
	}
	group.Wait()
	for _, p := range processes {
		p.AssertUnused(t)
	}
}

// A section is the critical section that the lock of one ID protects.
type section struct {
	t *testing.T

	mu               sync.Mutex // guards the fields below
	readers, writers int        // current holders
	fence            int64      // the last writer's token
}

// repeat holds f for a millisecond, n times.
func (sec *section) repeat(n int, f Locker, use func()) {
	for range n {
		if err := f.LockContext(Context(sec.t)); err != nil {
			sec.t.Error(err)
			return
		}
		use() // outside of enter and leave, whose mutex would hide a data race
		sec.enter(f)
		time.Sleep(time.Millisecond)
		sec.leave(f)
		use()
		f.Unlock()
	}
}

func (sec *section) enter(f Locker) {
	fence := f.Lease().Fence()
	sec.mu.Lock()
	defer sec.mu.Unlock()
	if sec.writers > 0 || !f.IsReader() && sec.readers > 0 {
		sec.t.Errorf("lock also held by %d readers and %d writers", sec.readers, sec.writers)
	}
	if fence <= sec.fence {
		sec.t.Errorf("got token %d after a writer had %d", fence, sec.fence)
	}
	if f.IsReader() {
		sec.readers++
	} else {
		sec.writers++
		sec.fence = fence
	}
}

func (sec *section) leave(f Locker) {
	sec.mu.Lock()
	defer sec.mu.Unlock()
	if f.IsReader() {
		sec.readers--
	} else {
		sec.writers--
	}
}
