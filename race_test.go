package warlock_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A network is how the clients of a hammer reach their server.
type network struct {
	client  redistest.Network
	ttl     time.Duration
	opts    []warlock.Option
	disturb func(s *redistest.Server) // nil, or done every 5 ms
}

var networks = map[string]network{
	"good":   {redistest.Good, locktest.Long, retry(5 * time.Millisecond), nil},
	"lossy":  {redistest.Lossy, locktest.Long, retry(2 * time.Millisecond), nil},
	"deaf":   {redistest.Deaf, 3 * time.Second, retry(3 * time.Millisecond), nil},
	"broken": {redistest.Good, locktest.Long, nil, (*redistest.Server).BreakSubscriptions},
}

func retry(pause time.Duration) []warlock.Option {
	return []warlock.Option{warlock.WithRetry(0, pause)}
}

// processes returns n processes of the kind on n, each with a client of its
// own. Every other client keeps deadlines by itself.
func (n network) processes(s *redistest.Server, kind locktest.Kind, count int) (all []locktest.Process) {
	for i := range count {
		client := n.client(s, func(o *redis.Options) { o.ContextTimeoutEnabled = i%2 == 0 })
		all = append(all, kind(client, n.ttl, n.opts...))
	}
	return all
}

// disturbed runs f while the network is disturbed.
func (n network) disturbed(s *redistest.Server, f func()) {
	done := locktest.Result(func() error { f(); return nil })
	for n.disturb != nil {
		select {
		case <-done:
			return
		case <-time.After(5 * time.Millisecond):
			n.disturb(s)
		}
	}
	<-done
}

// A hammering is how many processes a hammer has, and the load of each.
type hammering struct {
	processes int
	locktest.Load
}

// slower is how much slower than a real server miniredis runs a script, about.
const slower = 4

// loads has the hammerings of each type of lock by the name of the type.
var loads = map[string][]hammering{
	"Mutex": {{4, locktest.Load{IDs: 1, Writers: 4, Visits: 40}}},
	"RWMutex": {
		{1, locktest.Load{IDs: 1, Readers: 10, Writers: 2, Visits: 100}},
		{3, locktest.Load{IDs: 1, Readers: 1, Writers: 1, Visits: 50}},
		{3, locktest.Load{IDs: 1, Readers: 4, Writers: 1, Visits: 40}},
		{3, locktest.Load{IDs: 1, Readers: 2, Writers: 3, Visits: 20}},
	},
	"Keyed": {{3, locktest.Load{IDs: 6, Readers: 2, Writers: 2, Visits: 16}}},
}

// exclude hammers one type of lock over one network.
func exclude(t *testing.T, kind, name string) {
	t.Helper()
	n := networks[name]
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		for _, h := range loads[kind] {
			if s.Mini != nil {
				h.Visits /= slower
			}
			n.disturbed(s, func() {
				locktest.Hammer(t, n.processes(s, locktest.Kinds[kind], h.processes), h.Load)
			})
			locktest.OnlyFence(t, s)
		}
	})
}

// excludeEach hammers each type of lock over one network.
func excludeEach(t *testing.T, network string) {
	t.Helper()
	for kind := range locktest.Kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			exclude(t, kind, network)
		})
	}
}

// Promise: exclusion.
func TestPromiseExclusion(t *testing.T) { exclude(t, "Mutex", "good") }

// Promise: exclusion of readers and writers, by few and many of either.
func TestPromiseExclusionOfReadersAndWriters(t *testing.T) { exclude(t, "RWMutex", "good") }

// Promise: exclusion of each id's readers and writers, while others come and
// go.
func TestPromiseExclusionOfEachID(t *testing.T) { exclude(t, "Keyed", "good") }

// Exclusion over a network that loses replies.
func TestPromiseExclusionOverABadNetwork(t *testing.T) { exclude(t, "Mutex", "lossy") }

// The same of readers and writers.
func TestPromiseExclusionOfReadersAndWritersOverABadNetwork(t *testing.T) {
	exclude(t, "RWMutex", "lossy")
}

// The same of each id, with many requests at a time.
func TestPromiseExclusionOfEachIDOverABadNetwork(t *testing.T) { exclude(t, "Keyed", "lossy") }

// Exclusion and liveness without any message.
func TestPromiseExclusionWithoutWakeUps(t *testing.T) {
	t.Parallel() // it mostly waits
	excludeEach(t, "deaf")
}

// Exclusion while subscriptions are killed, and all goroutines get there.
func TestPromiseExclusionWhileSubscriptionsBreak(t *testing.T) { excludeEach(t, "broken") }

// Neither starves the other: a writer gets in among readers of several
// processes that overlap without a pause, and a reader among such writers.
func TestPromiseNobodyStarves(t *testing.T) {
	t.Parallel() // it mostly waits
	for name, c := range map[string]struct {
		crowd, one func(rw *warlock.RWMutex) (unlock func())
	}{
		"a writer among readers": {
			func(rw *warlock.RWMutex) func() { rw.RLock(); return rw.RUnlock },
			func(rw *warlock.RWMutex) func() { rw.Lock(); return rw.Unlock },
		},
		"a reader among writers": {
			func(rw *warlock.RWMutex) func() { rw.Lock(); return rw.Unlock },
			func(rw *warlock.RWMutex) func() { rw.RLock(); return rw.RUnlock },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redistest.Each(t, func(t *testing.T, s *redistest.Server) {
				ctx, cancel := context.WithCancel(t.Context())
				var group sync.WaitGroup
				var visits atomic.Int64
				for range 3 {
					rw := locktest.NewRW(s, locktest.Long)
					for range 3 {
						group.Go(func() {
							for ctx.Err() == nil {
								unlock := c.crowd(rw)
								visits.Add(1)
								<-time.After(time.Millisecond)
								unlock()
							}
						})
					}
				}
				for _, rw := range []*warlock.RWMutex{locktest.NewRW(s, locktest.Long), locktest.NewRW(s, locktest.Long)} {
					for range 10 {
						before := visits.Load()
						redistest.Eventually(t, func() bool { return visits.Load() > before }, "the crowd is busy")
						locktest.Wait(t, locktest.Result(func() error { c.one(rw)(); return nil }), name+" gets in")
					}
				}
				cancel()
				group.Wait()
				locktest.OnlyFence(t, s)
			})
		})
	}
}
