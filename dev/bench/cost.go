package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The cases in this file read the server's counters. They run once, and have no control.

// measureParked counts the commands that 200 waiters cause while the lock stays held.
func measureParked(e env, _ plan) (r result, err error) {
	// Warlock would warn that the holder may be stuck.
	quiet := warlockMutex("warlock", warlock.WithLogger(slog.New(slog.DiscardHandler)))
	libs := []library{quiet, redsyncSlow, redsyncFast, redislockFast, rueidisRetrying(time.Hour)}
	rates := make([]float64, len(libs))
	for i, lib := range libs {
		err := e.scoped(func(e env) (err error) {
			rates[i], err = parkedRate(e, lib)
			return err
		})
		if err != nil {
			return result{}, fmt.Errorf("%s: %w", lib.name, err)
		}
		r.rows = append(r.rows, [7]string{lib.name, number(rates[i]) + " cmd/s"})
		ratio := rates[i] / rates[0]
		r.summary.consider(summary{
			ours: r.rows[0][1], theirs: r.rows[i][1], peer: lib.name,
			speedup: factor(ratio), ratio: ratio,
		})
	}
	return r, nil
}

func parkedRate(e env, lib library) (float64, error) {
	const clients, goroutines = 20, 10
	ctx, cancel := e.withDeadline()
	defer cancel()
	key := freshKey()
	holder := lib.connect(e)(key)
	if err := holder.lock(ctx); err != nil {
		return 0, err
	}
	waiting, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var group sync.WaitGroup
	for range clients {
		c := lib.connect(e)
		for range goroutines {
			l := c(key)
			group.Go(func() { stop(cmp.Or(l.lock(waiting), errors.New("acquired a held lock"))) })
		}
	}
	// Polling is steady, and the holder of a polling library does not renew, so measure it well
	// within the TTL. The others act in cycles of up to one TTL.
	period := 100 * e.window
	if lib.poll > 0 {
		period = 10 * e.window
	}
	time.Sleep(10 * e.window)
	before, start := serverCounter(e, "total_commands_processed"), time.Now()
	time.Sleep(period)
	commands := serverCounter(e, "total_commands_processed") - before - 1 // less the first INFO
	rate, err := commands/time.Since(start).Seconds(), context.Cause(waiting)
	stop(nil)
	group.Wait()
	return rate, cmp.Or(err, holder.unlock(ctx))
}

// measureMemory locks and unlocks many distinct IDs, and reports what they leave in Redis.
func measureMemory(e env, _ plan) (result, error) {
	const goroutines = 256
	s := redistest.Start(e.tb)
	e.servers, e.addrs = []*redistest.Server{s}, []string{s.Addr}
	var lifetime time.Duration
	before, start := 0.0, time.Now()
	err := e.scoped(func(e env) error { // closes the connections, whose buffers would count
		c := warlockKeyed.connect(e) // keeps no state, so it may be called concurrently
		if err := c("first").cycle(e.ctx); err != nil {
			return err
		}
		for _, key := range s.Keys() {
			lifetime = max(lifetime, s.TTL(key))
		}
		before = serverCounter(e, "used_memory")
		return parallel(e, goroutines, func(ctx context.Context, id int) (err error) {
			for ; id < e.ids && err == nil; id += goroutines {
				err = c(strconv.Itoa(id)).cycle(ctx)
			}
			return err
		})
	})
	if err == nil && lifetime > 0 && time.Since(start) > lifetime {
		err = errors.New("too slow: keys began to expire before the last ID was locked")
	}
	grown := serverCounter(e, "used_memory") - before
	return result{rows: [][7]string{
		{fmt.Sprintf("warlock, %d IDs", e.ids), number(grown/1e6) + " MB"},
		{"warlock, per ID", number(grown/float64(e.ids)) + " B"},
		{"warlock, freed after", duration(lifetime)},
	}}, err
}

// serverCounter returns a numeric INFO field of the first server.
func serverCounter(e env, field string) float64 {
	n, err := strconv.ParseFloat(e.servers[0].Info(field), 64)
	if err != nil {
		e.tb.Fatalf("INFO %s: %v", field, err)
	}
	return n
}
