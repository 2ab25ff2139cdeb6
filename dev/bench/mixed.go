package main

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"
)

// A mix is a service in which calls for several keys compete with each other, and with calls for
// one. It has four clients. Its times are for the usual env.patience, and shrink with that.
type mix struct {
	keys   int
	period time.Duration
	roles  []role // the calls of the first are scored
}

// A role is some goroutines that lock, work, unlock and pause until the period ends.
type role struct {
	name        string // if not "", the share of its calls that were served gets a row
	callers     int
	choose      chooser
	work, pause time.Duration
	limit       time.Duration // of a wait; 0 for none
}

// A chooser picks some of that many keys, for the next call of one of a role's callers.
type chooser func(r *rand.Rand, caller, keys int) []int

const (
	mixClients    = 4
	usualPatience = 200 * ms
)

var (
	hall = mix{keys: 200, period: 6 * time.Second, roles: []role{
		{callers: 16, choose: someOf(2, 20), work: 5 * ms, pause: 100 * ms},
		{
			name: "requests", callers: 32, choose: someOf(1, 1), work: 5 * ms, pause: 50 * ms,
			limit: 250 * ms,
		},
		{callers: 2, choose: someOf(1, 1), work: 3 * time.Second},
	}}
	transfers = mix{keys: 20, period: 2 * time.Second, roles: []role{
		{callers: 32, choose: someOf(2, 2), work: 10 * ms},
	}}
	pair = mix{keys: 2, period: time.Second, roles: []role{
		{callers: mixClients, choose: someOf(2, 2), work: 10 * ms},
	}}
	starving = mix{keys: 12, period: 4 * time.Second, roles: []role{
		{callers: 1, choose: someOf(12, 12), work: 20 * ms},
		{callers: 24, choose: ownKey, work: 20 * ms},
	}}
)

// someOf chooses between least and most keys at random.
func someOf(least, most int) chooser {
	return func(r *rand.Rand, _, keys int) []int { return r.Perm(keys)[:least+r.IntN(most-least+1)] }
}

func ownKey(_ *rand.Rand, caller, keys int) []int { return []int{caller % keys} }

// compare returns a case for libs, of which the first is warlock. A trial takes seconds, so it has
// few rounds. In each, the callers of all libraries choose the same keys.
func (m mix) compare(libs ...library) measureFunc {
	return func(e env, p plan) (result, error) {
		shares := make(map[string][]float64) // by the name of their row
		seed := rand.Uint64()
		prepare := func(e env, lib library) trial {
			seeds := rand.New(rand.NewPCG(seed, 0))
			var clients []doAll
			for range mixClients {
				clients = append(clients, lib.connectAll(e))
			}
			return func() (sample, error) {
				tallies, err := m.run(e, clients, seeds.Uint64())
				for i, r := range m.roles {
					row := lib.name + ": " + r.name
					shares[row] = append(shares[row], 100*tallies[i].served/tallies[i].ended)
				}
				return sample{tallies[0].served / e.scale(m.period).Seconds(), tallies[0].waits}, err
			}
		}
		r, err := compare(perSecond, prepare, libs...)(e, plan{rounds: (p.rounds + 4) / 5})
		r.unsettled = false // the control shows chance here, not a drift in the machine's speed
		for _, s := range r.series {
			for _, role := range m.roles {
				if row := s.name + ": " + role.name; role.name != "" {
					r.rows = append(r.rows, [7]string{row, number(quantile(shares[row], 0.5)) + " %"})
				}
			}
		}
		return r, err
	}
}

// scale converts a time of a mix.
func (e env) scale(d time.Duration) time.Duration {
	return e.patiences(float64(d) / float64(usualPatience))
}

// A tally counts calls.
type tally struct {
	served, ended float64         // within the period
	waits         []time.Duration // including those that its end has cut short
}

// run runs m for one period, and returns a tally for each role.
func (m mix) run(e env, clients []doAll, seed uint64) ([]tally, error) {
	keys, sections := numberedKeys(m.keys), make([]section, m.keys)
	end := time.Now().Add(e.scale(m.period))
	var callers []*mixCaller
	for i, r := range m.roles {
		for n := range r.callers {
			callers = append(callers, &mixCaller{
				role: r, roleIndex: i, index: n, do: clients[len(callers)%len(clients)],
				random: rand.New(rand.NewPCG(seed, uint64(len(callers)))), keys: keys, sections: sections,
			})
		}
	}
	err := parallel(e, len(callers), func(ctx context.Context, i int) error {
		return callers[i].run(ctx, e, end)
	})
	for i := range sections {
		err = cmp.Or(err, sections[i].check(1))
	}
	tallies := make([]tally, len(m.roles))
	for _, c := range callers {
		t := &tallies[c.roleIndex]
		t.served += c.tally.served
		t.ended += c.tally.ended
		t.waits = append(t.waits, c.tally.waits...)
	}
	return tallies, err
}

// A mixCaller is one goroutine of a role.
type mixCaller struct {
	role      role
	roleIndex int
	index     int // within the role
	do        doAll
	random    *rand.Rand
	keys      []string
	sections  []section
	tally     tally
}

func (c *mixCaller) run(ctx context.Context, e env, end time.Time) error {
	for time.Now().Before(end) {
		deadline := end
		if limited := time.Now().Add(e.scale(c.role.limit)); c.role.limit > 0 && limited.Before(end) {
			deadline = limited
		}
		served, err := c.call(ctx, deadline, func() {
			time.Sleep(min(e.scale(c.role.work), time.Until(end)))
		})
		switch {
		case served && err == nil:
			c.tally.served++
			c.tally.ended++
		case served || time.Now().Before(deadline): // each library has its own error for a timeout
			return err
		case deadline != end:
			c.tally.ended++
		}
		time.Sleep(e.scale(c.role.pause))
	}
	return nil
}

// call locks some keys by the deadline, and calls work with them.
func (c *mixCaller) call(
	ctx context.Context, deadline time.Time, work func(),
) (served bool, _ error) {
	var keys []string
	for _, i := range c.role.choose(c.random, c.index, len(c.keys)) {
		inner := work
		keys, work = append(keys, c.keys[i]), func() { c.sections[i].visit(1, inner) }
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	called := time.Now()
	wait := deadline.Sub(called)
	err := c.do(ctx, keys, func() {
		served, wait = true, time.Since(called)
		work()
	})
	c.tally.waits = append(c.tally.waits, wait)
	return served, err
}
