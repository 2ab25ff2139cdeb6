package warlock_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests let many goroutines compete for a lock. Each client stands for a
// process. They run in virtual time, and are most useful with -race.

const processes = 3

// A network is how the processes of TestPromiseExclusion reach their server.
type network struct {
	client  redistest.Network
	opts    []warlock.Option
	disturb func(*redistest.Server) // if not nil, called every 5 ms
	maxIdle time.Duration           // see locktest.Load
}

const pollInterval = 2 * time.Millisecond

var polling = []warlock.Option{warlock.WithRetry(0, pollInterval)}

var networks = map[string]network{
	// A release hands the lock over at once.
	"good": {client: redistest.Reliable},

	// Each process may be granted the lock, and give up just before it polls.
	"no messages": {client: redistest.NoMessages, opts: polling, maxIdle: processes * pollInterval},

	// Retries end long before their backoff reaches its limit.
	"lost replies": {client: redistest.Lossy, opts: polling, maxIdle: backoff.Max},

	// A client subscribes again within 4 ms, and then all its waiters retry.
	"broken subscriptions": {
		client:  redistest.Reliable,
		disturb: (*redistest.Server).BreakSubscriptions,
		maxIdle: 4 * time.Millisecond,
	},
}

func TestPromiseExclusion(t *testing.T) {
	for name, c := range map[string]struct {
		kind string
		load locktest.Load
	}{
		"Mutex":          {"Mutex", locktest.Load{IDs: 1, Writers: 4, Iterations: 8}},
		"RWMutex":        {"RWMutex", locktest.Load{IDs: 1, Readers: 1, Writers: 1, Iterations: 12}},
		"mostly readers": {"RWMutex", locktest.Load{IDs: 1, Readers: 5, Writers: 2, Iterations: 5}},
		"Keyed":          {"Keyed", locktest.Load{IDs: 4, Readers: 2, Writers: 2, Iterations: 3}},
	} {
		for networkName, n := range networks {
			t.Run(name+"/"+networkName, func(t *testing.T) {
				redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
					n.hammer(t, s, locktest.Kinds[c.kind], c.load)
				})
			})
		}
	}
}

func (n network) hammer(t *testing.T, s *redistest.Server, kind locktest.Kind, load locktest.Load) {
	var all []locktest.Process
	for i := range processes {
		client := n.client(s, func(o *redis.Options) { o.ContextTimeoutEnabled = i%2 == 0 })
		all = append(all, kind(client, locktest.LongTTL, n.opts...))
	}
	if n.disturb != nil {
		go func() {
			for backoff.Sleep(t.Context(), 5*time.Millisecond) {
				n.disturb(s)
			}
		}()
	}
	load.MaxIdle = n.maxIdle
	locktest.Hammer(t, all, load)
	locktest.AssertOnlyFences(t, s)
}

// Nobody unlocks. A lease ends for its holder before the next one begins, also when
// the grant took time to arrive.
func TestPromiseExclusionOfLeasesThatRunOut(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var last atomic.Pointer[warlock.Lease]
		var group sync.WaitGroup
		for i := range processes {
			line := new(redistest.Link)
			line.SetDelay(time.Duration(i) * 3 * time.Millisecond)
			client := line.Client(s)
			group.Go(func() {
				for range 3 {
					m := warlock.NewMutex(client, locktest.Key, 50*time.Millisecond,
						warlock.WithoutRenewal())
					m.Lock()
					if l := last.Swap(m.Lease()); l != nil && l.Context().Err() == nil {
						t.Errorf("got the lock while token %d is still valid", l.Fence())
					}
				}
			})
		}
		group.Wait()
	})
}

// A writer gets in among readers that overlap, and a reader among busy writers. A
// process keeps the lock for at most one turn while another waits.
func TestPromiseNobodyStarves(t *testing.T) {
	const hold = time.Millisecond
	const turn = lock.HandOffTime + hold
	for name, c := range map[string]struct {
		crowd, single string
		limit         time.Duration
	}{
		"writer among readers": {"RWMutex reads", "RWMutex writes", turn},
		"reader among writers": {"RWMutex writes", "RWMutex reads", processes * turn},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				ctx, stop := context.WithCancel(t.Context())
				var group sync.WaitGroup
				for range processes {
					f := locktest.Lockers[c.crowd](s.Client(), locktest.LongTTL)
					for range 3 {
						group.Go(func() { keepBusy(ctx, f, hold) })
						time.Sleep(hold / 3)
					}
				}
				single := locktest.Lockers[c.single](s.Client(), locktest.LongTTL)
				for range 3 {
					time.Sleep(turn)
					locktest.Begin(t, single.LockContext).SucceedsAfter(0, c.limit)
					single.Unlock()
				}
				stop()
				group.Wait()
				locktest.AssertOnlyFences(t, s)
			})
		})
	}
}

func keepBusy(ctx context.Context, f locktest.Locker, hold time.Duration) {
	for f.LockContext(ctx) == nil {
		time.Sleep(hold)
		f.Unlock()
	}
}

// Other goroutines may use a Lease while its holder unlocks.
func TestConcurrentUse(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		m := locktest.NewMutex(s, locktest.LongTTL)
		var group sync.WaitGroup
		share := func(ctx context.Context) error {
			l := warlock.LeaseFrom(ctx)
			group.Go(func() {
				_, _, _, _, _ = l.ID(), l.Fence(), l.Deadline(), l.Context().Err(), m.Lease()
				err := l.Extend(t.Context(), locktest.LongTTL)
				if err != nil && !errors.Is(err, warlock.ErrNotHeld) {
					t.Errorf("Extend: %v", err)
				}
			})
			return nil
		}
		for range 4 {
			group.Go(func() {
				for range 10 {
					if err := m.Do(t.Context(), share); err != nil {
						t.Errorf("Do: %v", err)
					}
					if m.TryLock() {
						m.Unlock()
					}
				}
			})
		}
		group.Wait()
		locktest.AssertOnlyFences(t, s)
	})
}
