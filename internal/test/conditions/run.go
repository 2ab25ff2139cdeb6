// Package conditions measures how well locks serve a program while something is going wrong.
//
// Each [Row] of the [Table] is a load and a condition. [Run] runs one for a [Contender], and
// returns a [Cell]. The tests of this package hold a few rows to fixed bounds. The command in
// dev/conditions runs them all, and compares the checkout with the last release and with
// redislock. It builds this package against that release too.
package conditions

import (
	"cmp"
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
	server    *redistest.Server
	link      *redistest.Link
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

// A process is a client and its locks.
type process struct {
	client   *redis.Client
	locks    Locks
	releases []func() (lost bool)
}

// Run runs r on s, which may be a server in a bubble or a real one. seed chooses the times of the
// calls and the condition's random delays. ok is false if the contender cannot run r.
func Run(
	t *testing.T, s *redistest.Server, r Row, contender Contender, seed uint64,
) (_ Cell, ok bool) {
	w := &world{
		Load: r.Load.withDefaults(), condition: r.Condition, t: t, server: s,
		link: cmp.Or(s.Link, new(redistest.Link)), log: slog.New(slog.DiscardHandler),
		begun: make(chan struct{}), ended: make(chan struct{}), random: rand.New(rand.NewPCG(seed, 1)),
	}
	w.setUpLink()
	processes := make([]*process, w.Processes)
	for i := range processes {
		if processes[i] = w.startProcess(contender); processes[i] == nil {
			return Cell{}, false
		}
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
	return cell, true
}

// setUpLink makes the link stand in for distance, and in a bubble also for the server's speed.
func (w *world) setUpLink() {
	w.t.Cleanup(w.link.Down)
	w.link.SetDialRoundTrips(2)
	w.link.SetReplicas(w.Replicas)
	if redistest.InVirtualTime() {
		w.link.SetScriptTime(w.ScriptTime)
	}
	if redistest.InVirtualTime() || w.RoundTrip > time.Millisecond {
		w.link.SetDelay(w.RoundTrip / 2)
	}
}

// startProcess returns a process that has loaded its scripts and taken its leases, or nil.
func (w *world) startProcess(contender Contender) *process {
	o := &redis.Options{
		Addr: w.server.Addr, Dialer: w.server.Dial, PoolSize: w.PoolSize,
		// go-redis retries this handshake under a mutex, which can stall a bubble.
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
	if w.server.Link == nil {
		o.Dialer = w.link.Dialer(w.server.Dial)
	}
	if w.condition.configure != nil {
		w.condition.configure(w, o)
	}
	p := &process{client: redis.NewClient(o)}
	w.t.Cleanup(func() { _ = p.client.Close() })
	if w.condition.hook != nil {
		p.client.AddHook(w.condition.hook(w))
	}
	if p.locks = contender(p.client, w.Load, w.log); p.locks == nil {
		return nil
	}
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
		id := w.newID()
		if w.IDs > 0 {
			id = fmt.Sprint("shared:", random.IntN(w.IDs))
		}
		w.startCall(processes[random.IntN(len(processes))], id)
		rate := w.Rate
		if w.isTroubled() {
			rate *= max(w.condition.factor, 1)
		} else if isClosed(w.ended) {
			rate = w.RateAfter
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
