package contract_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const (
	serviceTTL  = 10 * time.Second
	servicePool = 20
)

// A lockByID runs fn under the lock with the given ID.
type lockByID func(ctx context.Context, id string, fn contextCall) error

// An idLocker returns the lockByID of a process. Only a quorum uses more than the first client.
type idLocker func(clients []redis.UniversalClient) lockByID

var idLockers = map[string]idLocker{
	"Do":           doWithOptions(),
	"WithShared":   doWithOptions(warlock.WithShared()),
	"WithLimit":    doWithOptions(warlock.WithLimit(1)),
	"WithReplicas": doWithOptions(warlock.WithReplicas(1)),
	"Mutex":        mutexForEach((*warlock.Mutex).Do),
	"TryLock": mutexForEach(func(m *warlock.Mutex, ctx context.Context, fn contextCall) error {
		if err := busyAsError(m.TryLockContext(ctx)); err != nil {
			return err
		}
		defer m.Unlock()
		return fn(ctx)
	}),
	"Lock": mutexForEach(func(m *warlock.Mutex, ctx context.Context, fn contextCall) error {
		m.Lock()
		defer m.Unlock()
		return fn(ctx)
	}),
	"TryDo": func(clients []redis.UniversalClient) lockByID {
		return func(ctx context.Context, id string, fn contextCall) error {
			return busyAsError(warlock.TryDo(ctx, clients[0], locktest.Prefix+id, serviceTTL, fn, silently))
		}
	},
	"Keyed": func(clients []redis.UniversalClient) lockByID {
		return warlock.NewKeyed(clients[0], locktest.Prefix, serviceTTL, silently).Do
	},
	"DoAll": func(clients []redis.UniversalClient) lockByID {
		k := warlock.NewKeyed(clients[0], locktest.Prefix, serviceTTL, silently)
		return func(ctx context.Context, id string, fn contextCall) error {
			return k.DoAll(ctx, []string{id, id + " too"}, fn)
		}
	},
	"quorum": func(clients []redis.UniversalClient) lockByID {
		return warlock.NewQuorumKeyed(clients, locktest.Prefix, serviceTTL,
			warlock.QuorumPersistent(), silently).Do
	},
}

func doWithOptions(opts ...warlock.Option) idLocker {
	opts = append(opts, silently)
	return func(clients []redis.UniversalClient) lockByID {
		return func(ctx context.Context, id string, fn contextCall) error {
			return warlock.Do(ctx, clients[0], locktest.Prefix+id, serviceTTL, fn, opts...)
		}
	}
}

func mutexForEach(do func(*warlock.Mutex, context.Context, contextCall) error) idLocker {
	return func(clients []redis.UniversalClient) lockByID {
		return func(ctx context.Context, id string, fn contextCall) error {
			return do(warlock.NewMutex(clients[0], locktest.Prefix+id, serviceTTL, silently), ctx, fn)
		}
	}
}

func busyAsError(locked bool, err error) error {
	if !locked && err == nil {
		return warlock.ErrNotAcquired
	}
	return err
}

// forServices runs test for each way to lock. It is long, and package conditions has the short
// form, for a Keyed.
func forServices(t *testing.T, name string, test func(*testing.T, *service)) {
	redistest.SkipUnlessLong(t)
	for way := range idLockers {
		if way != "Keyed" {
			t.Run(name+"/"+way, func(t *testing.T) {
				serviceShape{way: way, clients: 2, scriptTime: 10 * time.Millisecond}.run(t, test)
			})
		}
	}
}

// A serviceShape describes processes that lock a new ID for each call, with a deadline of a second.
// Their usual load is 70% of what the server can take.
type serviceShape struct {
	way        string
	clients    int
	scriptTime time.Duration
}

// callTime returns how long the server takes for one call's requests.
func (s serviceShape) callTime() time.Duration {
	if s.way == "DoAll" {
		return 4 * s.scriptTime
	}
	return 2 * s.scriptTime
}

// A service is a running serviceShape. Each process also holds a lease throughout.
type service struct {
	serviceShape
	t         *testing.T
	servers   []*redistest.Server
	processes []serviceProcess
	random    *rand.Rand
	ids       int
	calls     sync.WaitGroup
	served    atomic.Int64
}

type serviceProcess struct {
	clients []redis.UniversalClient
	lock    lockByID
	held    *warlock.Mutex
}

func (s serviceShape) run(t *testing.T, test func(*testing.T, *service)) {
	redistest.AllowPoolWaits(t)
	redistest.InBubble(t, func(t *testing.T, first *redistest.Server) {
		v := &service{serviceShape: s, t: t, random: rand.New(rand.NewPCG(1, 1))}
		v.servers, _ = staleServers(t, first, s.way)
		for _, server := range v.servers {
			server.Link.SetDelay(time.Millisecond / 2)
			server.Link.SetDialRoundTrips(redistest.TLSRoundTrips)
			server.Link.SetScriptTime(s.scriptTime)
		}
		for i := range s.clients {
			v.startProcess(fmt.Sprint("held:", i))
		}
		test(t, v)
	})
}

func (v *service) startProcess(held string) {
	var p serviceProcess
	for _, s := range v.servers {
		p.clients = append(p.clients, s.Client(func(o *redis.Options) { o.PoolSize = servicePool }))
	}
	p.lock = idLockers[v.way](p.clients)
	mustMatch(v.t, p.lock(v.t.Context(), held, noWork), nil) // loads the scripts
	p.held = warlock.NewMutex(p.clients[0], held, serviceTTL, silently)
	p.held.Lock()
	v.processes = append(v.processes, p)
}

// A tally counts some calls. It is complete after service.finish.
type tally struct {
	calls  int64
	served atomic.Int64
}

// offer starts factor times the usual calls for d, at irregular intervals.
func (v *service) offer(factor int, d time.Duration) *tally {
	counts := new(tally)
	interval := v.callTime() * 10 / 7 / time.Duration(factor)
	for end := time.Now().Add(d); time.Now().Before(end); counts.calls++ {
		v.ids++
		id, p := fmt.Sprint(v.ids), v.processes[v.random.IntN(v.clients)]
		v.calls.Go(func() { v.call(p, id, counts) })
		time.Sleep(time.Duration(1 + v.random.Int64N(int64(2*interval))))
	}
	return counts
}

// call makes one call. The key is free, so it may fail only as unavailable.
func (v *service) call(p serviceProcess, id string, counts *tally) {
	err := callWithin(time.Second, func(ctx context.Context) error {
		return p.lock(ctx, id, func(context.Context) error {
			counts.served.Add(1)
			v.served.Add(1)
			return nil
		})
	})
	if err != nil && !errors.Is(err, warlock.ErrUnavailable) {
		v.t.Errorf("ID %s: %v", id, err)
	}
}

// pause stops the servers for d.
func (v *service) pause(d time.Duration) {
	for _, s := range v.servers {
		s.Link.Freeze()
		time.AfterFunc(d, s.Link.Thaw)
	}
}

// finish waits for the calls, and checks that the leases have survived.
func (v *service) finish() {
	v.calls.Wait()
	for _, p := range v.processes {
		if err := p.held.UnlockContext(v.t.Context()); err != nil {
			v.t.Error(err)
		}
	}
}
