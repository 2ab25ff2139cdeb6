package main

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/warlock-go/warlock"
)

// The cases in this file measure what a lock costs the client.

// callInterval is the time between two calls of the case everyday.
const callInterval = time.Second / 2000

// warlockKeyedDo has a lock that also unlocks, so the unlock after it does nothing.
var warlockKeyedDo = library{name: "warlock", connect: func(e env) client {
	k := warlock.NewKeyed(e.newRedis(e.addrs[0]), "k:", e.ttl)
	return func(id string) locker {
		do := func(ctx context.Context) error { return k.Do(ctx, id, nothing) }
		return locker{lock: do, unlock: nothing}
	}
}}

// noLock shows what the calls cost without a lock.
var noLock = library{name: "no lock", connect: func(env) client {
	return func(string) locker { return locker{lock: nothing, unlock: nothing} }
}}

func nothing(context.Context) error { return nil }

// A usage is what the process has used so far, or for one lock.
type usage struct{ cpu, bytes, allocations float64 }

func readUsage() usage {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return usage{
		cpu: float64(cpuTime()), bytes: float64(m.TotalAlloc), allocations: float64(m.Mallocs),
	}
}

// perLock returns what each of n locks has used since u.
func (u usage) perLock(n float64) usage {
	now := readUsage()
	return usage{
		cpu: (now.cpu - u.cpu) / n, bytes: (now.bytes - u.bytes) / n,
		allocations: (now.allocations - u.allocations) / n,
	}
}

// everyday returns a case that compares the CPU time for a lock, and adds rows for its heap.
func everyday(libs ...library) measureFunc {
	return func(e env, p plan) (result, error) {
		bytes, allocations := map[string][]float64{}, map[string][]float64{}
		prepare := func(e env, lib library) trial {
			c := lib.connect(e)
			return func() (sample, error) {
				u, waits, err := steadyCalls(e, c)
				bytes[lib.name] = append(bytes[lib.name], u.bytes)
				allocations[lib.name] = append(allocations[lib.name], u.allocations)
				return sample{score: u.cpu, waits: waits}, err
			}
		}
		r, err := compare(timeTaken, prepare, libs...)(e, p)
		for _, s := range r.series {
			r.rows = append(r.rows,
				[7]string{s.name + ": heap", number(quantile(bytes[s.name], 0.5)) + " B"},
				[7]string{s.name + ": objects", number(quantile(allocations[s.name], 0.5))})
		}
		return r, err
	}
}

// steadyCalls locks and unlocks as a service does: each call has a new key, a new goroutine and a
// deadline. It returns the usage of one call, and how long each took.
func steadyCalls(e env, c client) (usage, []time.Duration, error) {
	lockers := make([]locker, 1+2*e.window/callInterval)
	for i := range lockers {
		lockers[i] = c(freshKey())
	}
	waits := make([]time.Duration, len(lockers))
	failed, fail := context.WithCancelCause(e.ctx)
	defer fail(nil)
	var group sync.WaitGroup
	before, start := readUsage(), time.Now()
	for i, l := range lockers {
		sleep(time.Duration(i)*callInterval - time.Since(start))
		group.Go(func() {
			called := time.Now()
			ctx, cancel := context.WithTimeout(context.Background(), 30*e.ttl)
			defer cancel()
			if err := l.cycle(ctx); err != nil {
				fail(err)
			}
			waits[i] = time.Since(called)
		})
	}
	group.Wait()
	return before.perLock(float64(len(lockers))), waits, context.Cause(failed)
}

// measureHeld reports how much of the heap a lock takes while it is held.
func measureHeld(e env, _ plan) (r result, err error) {
	e.ttl = max(e.ttl, time.Minute) // no renewal is in flight
	byKey := library{name: "warlock, Acquire", connect: warlockAcquire.connect}
	for _, lib := range []library{keyedPeer, byKey} {
		size, err := heldSize(e, lib.connect(e))
		if err != nil {
			return result{}, fmt.Errorf("%s: %w", lib.name, err)
		}
		r.rows = append(r.rows, [7]string{lib.name, number(size) + " B"})
	}
	return r, nil
}

// heldSize returns the growth of the live heap for each lock that c holds.
func heldSize(e env, c client) (float64, error) {
	const goroutines = 64
	lockers := make([]locker, 1+e.ids/20)
	for i := range lockers {
		lockers[i] = c(freshKey())
	}
	each := func(f func(locker) error) error {
		return parallel(e, goroutines, func(_ context.Context, i int) (err error) {
			for ; i < len(lockers) && err == nil; i += goroutines {
				err = f(lockers[i])
			}
			return err
		})
	}
	before := liveHeap()
	if err := each(func(l locker) error { return l.lock(e.ctx) }); err != nil {
		return 0, err
	}
	size := (liveHeap() - before) / float64(len(lockers))
	return size, each(func(l locker) error { return l.unlock(e.ctx) })
}

func liveHeap() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties each sync.Pool
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
