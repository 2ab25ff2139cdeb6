// Package conditions measures how well locks serve a program while something is going wrong.
//
// Each [Row] of the [Table] is a load and a condition. [Run] runs one for a [Contender], and
// returns a [Cell]. The tests of this package hold a few rows to fixed bounds. The command in
// dev/conditions runs them all, and compares the checkout with redislock.
package conditions

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A run has the usual load for leadTime, and then the trouble. Calls go on arriving for afterTime,
// and get up to drainTime more.
const (
	leadTime  = 2 * time.Second
	afterTime = 6 * time.Second
	drainTime = 30 * time.Second

	workTime = 2 * time.Millisecond

	// The program's own commands.
	getInterval = 50 * time.Millisecond
	getTimeout  = 2 * time.Second
)

// A world is one run of a row.
type world struct {
	Load
	condition Condition
	t         *testing.T
	hosts     []host
	host      // the first, which most conditions affect alone
	log       *slog.Logger

	begun, ended chan struct{} // closed when the trouble does so

	ids        atomic.Int64
	failedGets atomic.Int64
	running    sync.WaitGroup

	mu      sync.Mutex // guards the following, and the calls' fields
	random  *rand.Rand // for the condition
	calls   []*call
	gets    int           // that began during the trouble
	getTime time.Duration // of all those
}

// A process is a client for each server, and its locks.
type process struct {
	client   *redis.Client // of the first server, which the program uses too
	locks    Locks
	releases []func() (lost bool)
}

// Run runs r, in virtual time if it is called in a bubble. seed chooses the times of the calls and
// the condition's random delays.
func Run(t *testing.T, r Row, contender Contender, seed uint64) Cell {
	w := &world{
		Load: r.Load.withDefaults(), condition: r.Condition, t: t, log: slog.New(slog.DiscardHandler),
		begun: make(chan struct{}), ended: make(chan struct{}), random: rand.New(rand.NewPCG(seed, 1)),
	}
	for range w.Servers {
		w.hosts = append(w.hosts, startHost(t, w.Load))
	}
	w.host = w.hosts[0]
	if w.Servers > 1 {
		time.Sleep(w.TTL + 2*time.Second) // a server that has just started does not vote
	}
	processes := make([]*process, w.Processes)
	for i := range processes {
		processes[i] = w.startProcess(contender)
	}
	begin := time.Now().Add(leadTime)
	end := begin.Add(w.condition.length())
	w.running.Go(func() { w.disturb(processes[0]) })
	for _, p := range processes {
		w.running.Go(func() { w.sendGets(p.client, end.Add(afterTime)) })
	}
	w.offer(processes, rand.New(rand.NewPCG(seed, 2)), end.Add(afterTime))
	w.drain()
	cell := w.score(begin.Add(w.condition.unscored), end)
	for _, p := range processes {
		for _, release := range p.releases {
			if release() {
				cell.LostLeases++
			}
		}
	}
	return cell
}

// newClient returns a client of h, as the condition wants it.
func (w *world) newClient(h host) *redis.Client {
	o := &redis.Options{
		Addr: h.server.Addr, Dialer: h.dial, PoolSize: w.PoolSize,
		// go-redis retries this handshake under a mutex, which can stall a bubble.
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
	if w.condition.configure != nil {
		w.condition.configure(w, o)
	}
	client := redis.NewClient(o)
	w.t.Cleanup(func() { _ = client.Close() })
	if w.condition.hook != nil {
		client.AddHook(w.condition.hook(w))
	}
	return client
}

// startProcess returns a process that has loaded its scripts and taken its leases.
func (w *world) startProcess(contender Contender) *process {
	p := &process{client: w.newClient(w.host)}
	clients := []redis.UniversalClient{p.client}
	for _, h := range w.hosts[1:] {
		clients = append(clients, w.newClient(h))
	}
	p.locks = contender(clients, w.Load, w.log)
	for range 3 {
		p.locks.Do(context.Background(), w.newID(), func() {})
	}
	for range w.Holds {
		release, err := p.locks.Hold(w.newID())
		if err != nil {
			w.t.Fatal(err)
		}
		p.releases = append(p.releases, release)
	}
	redistest.FillPools(w.t, p.client, w.Idle, w.IdlePipelines)
	return p
}

func (w *world) newID() string { return fmt.Sprint(w.ids.Add(1)) }

// disturb begins and ends the trouble, and has p make the burst.
func (w *world) disturb(p *process) {
	time.Sleep(leadTime)
	close(w.begun)
	time.AfterFunc(w.condition.length(), func() { close(w.ended) })
	if w.condition.last != nil {
		w.running.Go(func() { w.condition.last(w) })
	}
	time.Sleep(w.BurstAfter + time.Millisecond)
	for i := range w.Burst {
		w.startCall(p, w.newID())
		if i%8 == 0 && redistest.InVirtualTime() {
			time.Sleep(80 * time.Microsecond) // the process needs its CPU too
		}
	}
}

func (w *world) isTroubled() bool { return isClosed(w.begun) && !isClosed(w.ended) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// offer starts calls at random times until end.
func (w *world) offer(processes []*process, random *rand.Rand, end time.Time) {
	for next := time.Now(); next.Before(end); {
		w.startCall(processes[random.IntN(len(processes))], w.newID())
		rate := w.Rate
		if w.isTroubled() {
			rate *= max(w.condition.factor, 1)
		}
		next = next.Add(1 + time.Duration(random.ExpFloat64()*float64(time.Second)/float64(rate)))
		time.Sleep(time.Until(next))
	}
}

func (w *world) startCall(p *process, id string) {
	c := &call{began: time.Now()}
	w.locked(func() { w.calls = append(w.calls, c) })
	w.running.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), w.Deadline)
		defer cancel()
		if w.Deadline == 0 {
			ctx = context.Background()
		}
		p.locks.Do(ctx, id, func() {
			w.locked(func() { c.locked = time.Now() })
			time.Sleep(workTime)
		})
		w.locked(func() { c.returned = time.Now() })
	})
}

// sendGets sends the program's own commands until end.
func (w *world) sendGets(client *redis.Client, end time.Time) {
	for ; time.Now().Before(end); time.Sleep(getInterval) {
		w.running.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), getTimeout)
			defer cancel()
			began, counts := time.Now(), w.isTroubled()
			if err := client.Get(ctx, "cached").Err(); err != redis.Nil || ctx.Err() != nil {
				w.failedGets.Add(1)
			}
			if counts {
				w.locked(func() { w.gets, w.getTime = w.gets+1, w.getTime+time.Since(began) })
			}
		})
	}
}

// drain waits for the calls, but at most for drainTime.
func (w *world) drain() {
	done := make(chan struct{})
	go func() {
		w.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(drainTime):
	}
}

func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}
