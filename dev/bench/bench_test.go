package main

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestMain(m *testing.M) {
	serveRelayIfChild()
	os.Exit(m.Run())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// contains checks got's default format, in which runs of spaces count as one.
func contains(t *testing.T, got any, wants ...string) {
	t.Helper()
	text := strings.Join(strings.Fields(fmt.Sprint(got)), " ")
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Errorf("got %s\nwant it to contain %s", text, want)
		}
	}
}

func TestStats(t *testing.T) {
	values, h := []float64{40, 10, 30, 20}, histogram{7: 98}
	contains(t, []float64{quantile(values, 0.25), quantile(values, 0.5)}, "[17.5 25]")
	h.add([]time.Duration{999, 12_345})
	contains(t, []any{h.percentile(98), h.percentile(99), h.percentile(100)}, "[7ns 999ns 12.3µs]")
}

// scripted runs a contest whose rounds take a second. Warlock scores 100, a peer scores 50, and
// the control goes through its scores and then repeats the last.
func scripted(t *testing.T, m metric, control ...float64) (r result) {
	c := contest{metric: m}
	for i, scores := range [][]float64{{100}, control, {50}} {
		s := &series{name: []string{"warlock", "control", "a<b"}[i], waits: histogram{}}
		s.trial = func() (sample, error) {
			time.Sleep(time.Duration(i%2) * time.Second)
			waits := []time.Duration{2 * ms, time.Duration(i+1) * 30 * ms}
			return sample{scores[min(len(s.scores), len(scores)-1)], waits}, nil
		}
		c.series = append(c.series, s)
	}
	synctest.Test(t, func(*testing.T) { r = must(plan{3, 10 * time.Second, time.Minute}.run(c)) })
	return r
}

func TestRoundsAreAddedUntilTheControlSettles(t *testing.T) {
	for want, control := range map[string][]float64{
		"[3 false]": {101}, "[7 false]": {80, 80, 80, 100}, "[10 false]": {104}, "[60 true]": {106},
	} {
		r := scripted(t, perSecond, control...)
		contains(t, []any{len(r.series[0].scores), r.unsettled}, want)
	}
}

func TestTable(t *testing.T) {
	contains(t, scripted(t, perSecond, 99, 100, 125).format("x"),
		"| x | warlock | 100/s | 1.00 (0.90–1.01) | 2 ms | 30 ms | 30 ms | 3 |",
		"| x | a<b | 50/s | 2.00 (2.00–2.00) | 2 ms | 90 ms | 90 ms | |")
	contains(t, scripted(t, timeTaken, 100).format("x"), "| a<b | 0.05 µs | 0.50 (0.50–0.50) |")
}

// The summary has the best of the other locks, even if warlock or the bare setup does better.
func TestSummary(t *testing.T) {
	summarize := func(m metric, peers map[string]float64) string {
		c := contest{metric: m}
		add := func(name string, score float64) {
			c.series = append(c.series, &series{name: name, scores: []float64{score}})
		}
		add("warlock", 100)
		add("control", 100)
		add(keyedPeer.name, 1000)
		add(noLock.name, 1)
		add(bareSet.name, 1000)
		for name, score := range peers {
			add(name, score)
		}
		return c.result().summarize(benchCase{name: "x", what: "y"})
	}
	peers := map[string]float64{"low": 50, "middle": 100, "high": 200}
	contains(t, summarize(perSecond, peers), "| x | y | 100/s | high | 200/s | 0.50 (0.50–0.50) |")
	contains(t, summarize(timeTaken, peers), "| 0.1 µs | low | 0.05 µs | 0.50 (0.50–0.50) |")
	contains(t, summarize(perSecond, nil), "| x | y | 100/s | not measured | | |")
}

func TestPublish(t *testing.T) {
	page := must(os.ReadFile("README.md"))
	t.Chdir(t.TempDir())
	contains(t, os.WriteFile("README.md", page, 0o666), "<nil>")
	read := func(name string) string { return string(must(os.ReadFile(name))) }
	contains(t, publish(benchCase{name: "free"}, scripted(t, perSecond, 106)), "control is off")
	contains(t, publishSetup("Another machine", 1), "another setup")
	contains(t, read("README.md") == string(page), "true")

	contains(t, []error{publishSetup("A PING 1", len(cases)), publishSetup("A PING 2", 1)},
		"[<nil> <nil>]")
	for _, name := range []string{"permits", chartCase, "permit", chartCase} {
		contains(t, publish(benchCase{name: name, what: "-"}, scripted(t, perSecond, 100)), "<nil>")
	}
	summary, results, _ := strings.Cut(read("README.md"), "<!-- results -->")
	rows := regexp.MustCompile(`\| \w+ +\| warlock +\|`).FindAllString(results, -1)
	contains(t, rows, "[| work | warlock | | permit | warlock | | permits | warlock |]")
	contains(t, summary, "--- | | work | - | 100/s | a<b | 50/s | 2.00 (2.00–2.00) | | permit",
		"| permits | - | 100/s | a<b | 50/s | 2.00 (2.00–2.00) | <!-- /summary -->")
	var svg struct {
		Desc string `xml:"desc"`
	}
	contains(t, xml.Unmarshal([]byte(read(chartFile)), &svg), "<nil>")
	contains(t, svg.Desc, "warlock: p50 2 ms, p99 30 ms. a<b: p50 2 ms, p99 90 ms.")
	contains(t, read(chartFile), `<text x="525.0" dx="11" y="5">30 ms<`) // 1 to 100 ms on 440 px
}

// fake returns a library whose lock calls wait, and excludes nobody.
func fake(wait func()) library {
	lock := func(context.Context) error { wait(); return nil }
	return library{connect: func(env) client {
		return func(string) locker { return locker{lock: lock, unlock: context.Cause} }
	}}
}

func TestLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := env{ctx: t.Context(), ttl: time.Minute, window: 100 * ms}
		l := load{clients: 2, goroutines: 1, work: func() { time.Sleep(ms) }}
		_, err := l.prepare(e, fake(func() {}))()
		contains(t, err, "the lock failed")

		// A wait that outlasts the window is recorded in full, and does not lower the rate.
		var once sync.Once
		start, h := time.Now(), histogram{}
		s := must(load{clients: 2, goroutines: 1, permits: 2}.prepare(e, fake(func() {
			wait := 10 * ms
			if time.Since(start) == 110*ms {
				once.Do(func() { wait = time.Second })
			}
			time.Sleep(wait)
		}))())
		h.add(s.waits)
		contains(t, []any{s.score, h}, "[200 map[10ms:19 1s:1]]")
	})
}

// fakeMutex returns a library with one lock, whose second grant takes stall to arrive.
func fakeMutex(stall time.Duration) library {
	held, n := make(chan bool, 1), 0
	lock := func(ctx context.Context) error {
		select {
		case held <- true:
			if n++; n == 2 {
				time.Sleep(stall)
			}
			return nil
		case <-ctx.Done():
			return errors.New("gave up")
		}
	}
	unlock := func(ctx context.Context) error { <-held; return ctx.Err() }
	return library{connect: func(env) client {
		return func(string) locker { return locker{lock: lock, unlock: unlock} }
	}}
}

func TestTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := env{ctx: t.Context(), ttl: time.Minute, window: 500 * ms, patience: 200 * ms}
		run := func(lib library) []any {
			s, err := traffic{rate: 600}.prepare(e, lib)()
			h := histogram{}
			h.add(s.waits)
			return []any{s.score, h, err}
		}
		contains(t, run(fakeMutex(0)), "[600 map[0s:300] <nil>]")
		contains(t, run(fake(func() {})), "the lock failed")

		// One request gets the lock long after its deadline, and can still unlock. The others
		// time out.
		contains(t, run(fakeMutex(time.Minute)), "[0 map[200ms:300] <nil>]")

		// An error before the deadline is not a timeout.
		early := request{locker: locker{lock: func(context.Context) error { return io.EOF }}}
		contains(t, early.serve(e.ctx, e.patience, nil), "EOF")
	})
}

func TestDetachedLockOutlivesItsWait(t *testing.T) {
	e := env{tb: t, ttl: time.Minute, addrs: []string{redistest.Start(t).Addr}}
	c := detached(rueidisLock).connect(e)
	holder, waiter := c("key"), c("key")
	ctx, cancel := context.WithCancel(t.Context())
	contains(t, holder.lock(ctx), "<nil>")
	cancel()
	ctx, cancel = context.WithTimeout(t.Context(), 50*ms)
	defer cancel()
	contains(t, waiter.lock(ctx), "deadline exceeded")
	contains(t, []error{holder.unlock(t.Context()), waiter.cycle(t.Context())}, "[<nil> <nil>]")
}

func TestEveryCaseRuns(t *testing.T) {
	e := env{ctx: t.Context(), tb: t, delay: ms / 10, ttl: time.Minute, window: ms, ids: 300}
	e.patience = 10 * ms
	e.quorumOpts = []warlock.Option{warlock.QuorumPersistent()} // votes without waiting a TTL
	e.startServers()
	var out strings.Builder
	if err := runCases(e, config{cases: cases, rounds: 1, short: true}, &out); err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		contains(t, &out, "| "+c.name+" | warlock")
	}
}
