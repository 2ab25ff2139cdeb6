package main

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// A traffic is a stream of requests for one key from two clients. Unlike the goroutines of a
// load, requests keep arriving however slow the lock is, and give up after env.patience.
type traffic struct {
	rate float64 // requests per second
	work func()  // runs with the lock held; may be nil
}

// overload returns a case that compares how many requests libs serve, 2 ms from Redis.
func overload(rate float64, libs ...library) measureFunc {
	return func(e env, p plan) (result, error) {
		e.addrs = []string{startRelay(e.tb, e.servers[0].Addr, 2*ms)}
		e.window *= 5
		// A trial takes over a second, so fewer rounds fit in a minute.
		p.rounds, p.limit = (p.rounds+4)/5, min(p.limit, 45*time.Second)
		return compare(perSecond, traffic{rate, work}.prepare, libs...)(e, p)
	}
}

// prepare connects anew for each trial. Closing the clients ends whatever they still do for
// requests that gave up, which would otherwise slow the next trial.
func (t traffic) prepare(e env, lib library) trial {
	return func() (s sample, err error) {
		err = e.scoped(func(e env) (err error) {
			s, err = t.run(e, lib.connect(e), lib.connect(e))
			return err
		})
		return s, err
	}
}

// run scores the requests that arrive in the window.
//
// A queue that grows slowly would take seconds to reach the deadline, so the key is held until
// the first requests give up. The library then has as long again to reach a steady state.
// Requests keep arriving after the window, until the last one in it has had its time.
func (t traffic) run(e env, clients ...client) (s sample, err error) {
	ctx, cancel := e.withDeadline()
	defer cancel()
	key, section := freshKey(), new(section)
	holder := clients[0](key)
	if err := holder.lock(ctx); err != nil {
		return s, err
	}
	before := t.requests(key, clients, 0, 2*e.patience)
	scored := t.requests(key, clients, 2*e.patience, e.window)
	after := t.requests(key, clients, 2*e.patience+e.window, e.patience)
	all, start := slices.Concat(before, scored, after), time.Now()

	released := make(chan error)
	go func() {
		section.visit(1, func() { time.Sleep(e.patience) })
		released <- holder.unlock(ctx)
	}()
	err = parallel(e, len(all), func(ctx context.Context, i int) error {
		time.Sleep(all[i].arrival - time.Since(start))
		return all[i].serve(ctx, e.patience, func() { section.visit(1, t.work) })
	})
	served := 0.0
	for _, r := range scored {
		s.waits = append(s.waits, r.wait)
		if r.served {
			served++
		}
	}
	s.score = served / e.window.Seconds()
	return s, cmp.Or(err, <-released, section.check(1))
}

// requests returns the requests of one period. Their times are independent and uniform, which is
// a Poisson process with a fixed count: a random count would only add noise to the score.
func (t traffic) requests(key string, clients []client, from, period time.Duration) []*request {
	requests := make([]*request, int(math.Round(t.rate*period.Seconds())))
	for i := range requests {
		requests[i] = &request{locker: clients[i%len(clients)](key), arrival: from + rand.N(period)}
	}
	return requests
}

// A request is one goroutine of a traffic.
type request struct {
	locker  locker
	arrival time.Duration // since the start of the trial

	wait   time.Duration // until it had the lock or gave up
	served bool
}

// serve calls f with the lock held, unless the wait times out.
func (r *request) serve(ctx context.Context, patience time.Duration, f func()) error {
	called := time.Now()
	waiting, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := r.locker.lock(waiting)
	r.wait, r.served = time.Since(called), err == nil
	switch {
	case r.served:
		f()
		return r.locker.unlock(ctx)
	case r.wait >= patience: // each library has its own error for a timeout
		return nil
	}
	return err
}
