package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-redsync/redsync/v4"

	"github.com/warlock-go/warlock"
)

type benchCase struct {
	name    string
	measure measureFunc
}

type measureFunc func(env, plan) (result, error)

const (
	chartCase = "work"
	burstSize = 256
	ms        = time.Millisecond
)

var (
	mutex     = warlockMutex("warlock")
	retaining = warlockMutex("warlock", warlock.WithRetention(time.Minute))
	releasing = warlockMutex("warlock, no retention")
	keyedPeer = library{name: "warlock, Keyed", connect: warlockKeyed.connect}

	redsyncSlow   = redsyncOn(1, "redsync", 150*ms) // its default is 50 to 250 ms
	redsyncFast   = redsyncOn(1, "redsync, 1 ms", ms, redsync.WithRetryDelay(ms))
	redislockSlow = redislockEvery("redislock, 100 ms", 100*ms)
	redislockFast = redislockEvery("redislock, 1 ms", ms)
	rueidisLock   = rueidisRetrying(500 * ms)

	mutexes = []library{mutex, redsyncSlow, redsyncFast, redislockFast, rueidisLock}
	keyed   = append([]library{warlockKeyed}, mutexes[1:]...)
	quorums = []library{warlockQuorum, redsyncOn(3, "redsync", 150*ms),
		redsyncOn(3, "redsync, fail fast", 150*ms, redsync.WithFailFast(true))}
	overloaded = []library{warlockAcquire, keyedPeer, warlockMutexEach, redsyncSlow,
		redislockEvery("redislock, 50 ms", 50*ms), detached(rueidisLock)}
	triers = []library{warlockAcquire, warlockTryDo, warlockMutex("warlock, Mutex"), keyedPeer,
		redsyncSlow, redislockEvery("redislock", ms), rueidisLock}
	neighbors = []library{warlockKeyed, redislockEvery("redislock", 16*ms),
		detached(rueidisRetrying(time.Hour)), bareSet}

	alone = load{clients: 1, goroutines: 1}
)

// The cases without rounds come first, so that the others can share the time that is left.
var cases = []benchCase{
	{"memory", measureMemory},
	{"held", measureHeld},
	{"parked", measureParked},
	{"everyday", everyday(warlockKeyedDo, redislockEvery("redislock", ms), rueidisLock, noLock)},
	{"free", rates(alone, mutexes...)},
	{"contended", rates(load{clients: 8, goroutines: 1}, mutexes...)},
	{chartCase, func(e env, p plan) (result, error) {
		e.window *= 2 // cuts fewer long waits short
		return rates(load{clients: 8, goroutines: 1, work: work}, mutexes...)(e, p)
	}},
	{"keys", rates(load{clients: 1, goroutines: 256, keys: 256}, keyed...)},
	{"new-keys", rates(load{clients: 1, goroutines: 256, keys: 256, newKeys: true}, keyed...)},
	{"hand-off", compare(timeTaken, handOff, append(slices.Clip(mutexes), redislockSlow)...)},
	{"goroutines", rates(load{clients: 1, goroutines: 64}, mutexes...)},
	{"relock", rates(alone, retaining, releasing)},
	{"takeover", compare(timeTaken, takeover, retaining, releasing)},
	{"read", rates(alone, warlockReader, redislockEvery("redislock", ms))},
	{"several", compare(perSecond, keySet{size: 8}.prepare, warlockDoAll, redislockMulti)},
	{"sizes", sizes},
	{"hall", hall.compare(warlockDoAll, redislockMulti)},
	{"transfers", transfers.compare(warlockDoAll, redislockMulti)},
	{"pair", pair.compare(warlockDoAll, redislockMulti)},
	{"starving", starving.compare(warlockDoAll, redislockMulti)},
	{"permit", rates(alone, warlockSemaphore(5), sortedSet(5))},
	{"permits", rates(load{clients: 8, goroutines: 1, permits: 5, work: work},
		warlockSemaphore(5), sortedSet(5))},
	{"burst", compare(timeTaken, burst, warlockSemaphore(burstSize), sortedSet(burstSize))},
	{"acquire", rates(alone, warlockAcquire, redsyncSlow, redislockFast, rueidisLock)},
	{"crowd", rates(load{clients: 1, goroutines: 256}, warlockAcquire, keyedPeer)},
	{"try", tryRates(tryLoad{goroutines: 1, keys: 1})},
	{"try-crowd", tryRates(tryLoad{goroutines: 256, keys: 1})},
	{"try-keys", tryRates(tryLoad{goroutines: 256, keys: 256})},
	{"try-half", tryRates(tryLoad{goroutines: 256, keys: 256, halfFree: true})},
	{"overload", overload(600, overloaded...)},
	{"storm", overload(2000, overloaded...)},
	{"neighbor", neighborhood{
		shortest: 0.5, longest: 1.5, deadline: 5, rate: 300, metric: perSecond,
	}.compare(neighbors...)},
	{"patient", neighborhood{
		shortest: 1, longest: 2.5, deadline: 100, rate: 200, metric: timeTaken,
	}.compare(neighbors...)},
	{"quorum", rates(alone, quorums...)},
	{"distant", func(e env, p plan) (result, error) {
		distant := startRelay(e.tb, e.servers[2].Addr, e.delay+10*ms)
		e.addrs = []string{e.addrs[0], e.addrs[1], distant}
		return rates(alone, quorums...)(e, p)
	}},
}

func work() { sleep(ms) }

// selectCases returns the cases in a comma-separated list, or all cases if it is empty.
func selectCases(list string) ([]benchCase, error) {
	if list == "" {
		return cases, nil
	}
	names := strings.Split(strings.ReplaceAll(list, " ", ""), ",")
	for _, name := range names {
		if !slices.ContainsFunc(cases, func(c benchCase) bool { return c.name == name }) {
			return nil, fmt.Errorf("unknown case %q: choose from %s", name, caseNames())
		}
	}
	unwanted := func(c benchCase) bool { return !slices.Contains(names, c.name) }
	return slices.DeleteFunc(slices.Clone(cases), unwanted), nil
}

func caseNames() string {
	var names []string
	for _, c := range cases {
		names = append(names, c.name)
	}
	return strings.Join(names, ", ")
}
