package conditions

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// A Way is the call with which a program locks.
type Way string

// The ways.
const (
	Keyed Way = "Keyed" // Keyed.LockContext
	Mutex Way = "Mutex" // LockContext of a new Mutex
	Do    Way = "Do"    // warlock.Do
	Try   Way = "Try"   // Keyed.TryLockContext
)

// A Load describes the processes of a service. Each call locks a new ID and works for 2 ms. Each
// process also holds some locks throughout, and sends a GET of its own 20 times a second.
type Load struct {
	Way        Way           // Keyed by default
	Rate       int           // calls a second, of all processes together; 200 by default
	Burst      int           // further calls that one process makes at once
	BurstAfter time.Duration // the time from the beginning of the trouble to the burst
	Deadline   time.Duration // of each call, or 0 for none

	Processes int           // 1 by default
	Servers   int           // 1 by default; more are a quorum, whose way is Keyed or Try
	TTL       time.Duration // 10 s by default
	Holds     int           // locks that each process holds; 3 by default
	Replicas  int           // for WithReplicas

	PoolSize      int // 40 by default
	Idle          int // connections that the main pool has at the start
	IdlePipelines int // the same for the pool for pipelines

	RoundTrip  time.Duration // 1 ms by default; a dial takes two
	ScriptTime time.Duration // of the server; usualScriptTime by default
}

const usualScriptTime = 30 * time.Microsecond

func (l Load) withDefaults() Load {
	l.Way = cmp.Or(l.Way, Keyed)
	l.Rate = cmp.Or(l.Rate, 200)
	l.Processes = cmp.Or(l.Processes, 1)
	l.Servers = cmp.Or(l.Servers, 1)
	l.TTL = cmp.Or(l.TTL, 10*time.Second)
	l.Holds = cmp.Or(l.Holds, 3)
	l.PoolSize = cmp.Or(l.PoolSize, 40)
	l.RoundTrip = cmp.Or(l.RoundTrip, time.Millisecond)
	l.ScriptTime = cmp.Or(l.ScriptTime, usualScriptTime)
	return l
}

// String names the way, the rate and whatever else differs from the defaults.
func (l Load) String() string {
	full := l.withDefaults()
	parts := []string{fmt.Sprintf("%s %d/s", full.Way, full.Rate)}
	add := func(format string, value any) {
		if value != 0 && value != time.Duration(0) {
			parts = append(parts, fmt.Sprintf(format, value))
		}
	}
	add("burst %d", l.Burst)
	add("after %v", l.BurstAfter)
	add("deadline %v", l.Deadline)
	add("%d processes", l.Processes)
	add("quorum of %d", l.Servers)
	add("TTL %v", l.TTL)
	add("%d held", l.Holds)
	add("pool %d", l.PoolSize)
	add("%d idle", l.Idle)
	add("%d idle for pipelines", l.IdlePipelines)
	add("%v away", l.RoundTrip)
	add("script %v", l.ScriptTime)
	return strings.Join(parts, ", ")
}
