package systemtest

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// What was used once leaves nothing in the process.
func TestPromiseNothingIsLeftOfUsedIDs(t *testing.T) {
	s := redistest.Start(t)
	k := locktest.NewKeyed(s, locktest.Long)
	const workers, each = 32, 250
	use := func(from int) {
		var group sync.WaitGroup
		for w := range workers {
			group.Go(func() {
				for i := range each {
					id := fmt.Sprint(from + w*each + i)
					k.Lock(id)
					k.Unlock(id)
				}
			})
		}
		group.Wait()
	}
	heap := func() uint64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // what pools keep goes with the second
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	use(0)
	before := heap()
	use(workers * each)
	if after := heap(); after > before+workers*each*64 { // a key alone is as long
		t.Errorf("the heap grew from %d to %d bytes over %d ids", before, after, workers*each)
	}
	locktest.Unused(t, k)
}

// ---- Renewals.

// crowd is how many locks the role of TestManyAreHeld holds.
const crowd = 3000

// crowdRole takes many locks together, holds them for two ttls, and says how
// many leases it lost and how many goroutines it had at most.
func crowdRole() {
	k := warlock.NewKeyed(roleClient(), locktest.Prefix, roleTTL())
	var group sync.WaitGroup
	each := func(f func(id string)) {
		for i := range crowd {
			group.Go(func() { f(fmt.Sprint(i)) })
		}
		group.Wait()
	}
	each(k.Lock)
	most, lost := 0, 0
	for end := time.After(2 * roleTTL()); end != nil; {
		select {
		case <-end:
			end = nil
		case <-time.After(time.Millisecond):
			most = max(most, runtime.NumGoroutine())
		}
	}
	for i := range crowd {
		if k.Lease(fmt.Sprint(i)).Context().Err() != nil {
			lost++
		}
	}
	each(k.Unlock)
	fmt.Println("lost", lost, "most", most, "in use", k.Len())
}

// Many locks that were taken together are held for as long as it takes, and
// their renewals are spread and keep no goroutines.
func TestManyAreHeld(t *testing.T) {
	s := redistest.Start(t)
	c := startChild(t, s, "crowd", 3*time.Second)
	said := locktest.Wait(t, c.lines, "the child has held its locks")
	var lost, most, inUse int
	if _, err := fmt.Sscanf(said, "lost %d most %d in use %d", &lost, &most, &inUse); err != nil {
		t.Fatalf("the child says %q: %v", said, err)
	}
	if lost != 0 || inUse != 0 {
		t.Errorf("%d leases were lost, and %d ids are in use in the end", lost, inUse)
	}
	if most > crowd/10 {
		t.Errorf("there were %d goroutines, for %d locks", most, crowd)
	}
	locktest.OnlyFence(t, s)
}

// insistRole says that it begins. Then it tries many locks for 30 ttls, again and again, and says
// how many goroutines it had at most.
func insistRole() {
	k := warlock.NewKeyed(roleClient(), locktest.Prefix, roleTTL())
	k.Lock("0")
	k.Unlock("0")
	fmt.Println("begins")
	ctx, cancel := context.WithTimeout(context.Background(), 30*roleTTL())
	defer cancel()
	for i := range crowd / 10 {
		go func() {
			for ctx.Err() == nil {
				_, _ = k.TryLockContext(ctx, fmt.Sprint(i))
			}
		}()
	}
	most := 0
	for ctx.Err() == nil {
		<-time.After(time.Millisecond)
		most = max(most, runtime.NumGoroutine())
	}
	fmt.Println("most", most)
}

// Calls that give up while the server is frozen leave few goroutines, however many they are.
func TestManyGiveUpInAnOutage(t *testing.T) {
	s := redistest.Start(t)
	c := startChild(t, s, "insist", 100*time.Millisecond)
	locktest.Wait(t, c.lines, "the child begins")
	s.Pause()
	defer s.Resume()
	said := locktest.Wait(t, c.lines, "the child has tried")
	var most int
	if _, err := fmt.Sscanf(said, "most %d", &most); err != nil {
		t.Fatalf("the child says %q: %v", said, err)
	}
	const underWay = 32 * 64 // the most requests that a Keyed has under way to a server
	if callers := crowd / 10; most > underWay+3*callers {
		t.Errorf("%d callers have left %d goroutines", callers, most)
	}
}

// Renewals whose requests get lost together are sent again inside the leases.
func TestManyRenewalsThatAreLost(t *testing.T) {
	t.Parallel() // it mostly waits
	s := redistest.Start(t)
	const n, ttl = 100, 2800 * time.Millisecond
	line := new(redistest.Line)
	client := line.Client(s) // whose patience is longer than the ttl
	k := warlock.NewKeyed(client, locktest.Prefix, ttl)
	var leases []*warlock.Lease
	for i := range n {
		k.Lock(fmt.Sprint(i))
		leases = append(leases, k.Lease(fmt.Sprint(i)))
	}
	var lost atomic.Int64
	line.Break(func(int) redistest.Fault {
		if lost.Add(1) <= 4 { // as many as may be under way before others have to wait
			return redistest.Lost
		}
		return redistest.None
	})
	enough := time.Now().Add(3 * ttl)
	for i, l := range leases {
		redistest.Eventually(t, func() bool { return l.Context().Err() != nil || l.Deadline().After(enough) }, "it is renewed")
		if l.Context().Err() != nil {
			t.Fatalf("the lease of %d was lost: %v", i, context.Cause(l.Context()))
		}
	}
	for i := range n {
		k.Unlock(fmt.Sprint(i))
	}
}
