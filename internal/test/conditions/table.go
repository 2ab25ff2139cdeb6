package conditions

import (
	"slices"
	"time"
)

// A Row is a load, the trouble that it meets, and what the library must achieve.
type Row struct {
	Condition Condition
	Load      Load
	Goal      Goal
}

// Name returns a name that is unique in the Table.
func (r Row) Name() string { return r.Condition.name + ": " + r.Load.String() }

// Capacity returns the percentage of the calls during the trouble that the server has time for.
func (r Row) Capacity() float64 {
	l := r.Load.withDefaults()
	callTime := 2 * max(l.ScriptTime, r.Condition.scriptTime) // to lock, and to unlock
	perSecond := float64(time.Second) / float64(callTime)
	return min(100, 100*perSecond/float64(l.Rate*max(r.Condition.factor, 1)))
}

// A Goal says how a row is judged. dev/conditions has the figures.
type Goal int

// The goals.
const (
	KeepUp   Goal = iota // serve nearly as many calls as the best other contender, and as quickly
	StayBusy             // serve most of the server's capacity
	Recover              // only keep the leases and recover, as in every row
)

const (
	ms     = time.Millisecond
	second = time.Second
)

// Table has all rows.
var Table = slices.Concat(
	slowRows(), overloadRows(), mixedOverloadRows(), dialRows(), connectionRows(), programRows(),
	incidentRows(),
)

// forWays returns a row for each way to lock.
func forWays(c Condition, l Load) (rows []Row) {
	for _, l.Way = range []Way{Keyed, Mutex, Do, Try} {
		rows = append(rows, Row{Condition: c, Load: l})
	}
	return rows
}

// far is a sudden and steady delay, as after a change of route.
func far(d time.Duration) Condition { return jitter(d, 10*ms).lasting(20 * second) }

// slowRows have a Redis, or a way to it, that is slow however little the locks send.
func slowRows() []Row {
	burst := Load{Rate: 10, Burst: 500, BurstAfter: 3 * second, Deadline: second}
	patientBurst := burst
	patientBurst.Deadline = 2 * second

	// So few calls come first that no contender's pool for pipelines is warm by chance.
	coldDistantBurst := Load{Rate: 1, Burst: 500, Deadline: second, Idle: 10, RoundTrip: 50 * ms}
	warmDistantBurst := coldDistantBurst
	warmDistantBurst.IdlePipelines = 5
	rows := []Row{
		{Condition: healthy(), Load: Load{Deadline: 250 * ms}},
		{Condition: healthy(), Load: Load{Way: Mutex, Deadline: second, RoundTrip: 50 * ms}},
		{Condition: healthy(), Load: coldDistantBurst},
		{Condition: healthy(), Load: warmDistantBurst},
		{Condition: jitter(0, 60*ms), Load: Load{Deadline: 250 * ms}},
		{Condition: jitter(0, 200*ms), Load: Load{Deadline: second}},
		{Condition: jitter(80*ms, 30*ms), Load: Load{Deadline: 250 * ms}},
		{Condition: wander(300 * ms), Load: Load{Deadline: 500 * ms, RoundTrip: 30 * ms}},
		{Condition: packetLoss(1), Load: Load{Deadline: 100 * ms}},
		{Condition: slowConnections(700 * ms), Load: Load{Deadline: second}},
		{Condition: pauses(300*ms, 400*ms), Load: Load{Deadline: 500 * ms}},
		{Condition: replicaLag(130 * ms), Load: Load{Deadline: 250 * ms, Replicas: 1}},
		{Condition: neighbor(60 * ms), Load: Load{Deadline: 250 * ms, PoolSize: 100}},
		{Condition: neighbor(100 * ms), Load: Load{Deadline: 500 * ms}},
		{Condition: neighbor(100 * ms), Load: Load{Deadline: 500 * ms, IDs: 1000}},
		{Condition: neighbor(100 * ms), Load: Load{Deadline: 500 * ms, Processes: 10, Rate: 500}},
		{Condition: neighbor(100 * ms), Load: burst},
		{Condition: neighbor(200 * ms), Load: Load{Deadline: second}},
		{Condition: neighbor(400 * ms), Load: Load{}},
		{Condition: neighbor(800 * ms).lasting(30 * second), Load: Load{Rate: 50, TTL: 30 * second}},
		{Condition: erraticNeighbor(100 * ms).lasting(time.Minute), Load: Load{Deadline: 500 * ms}},
	}
	return slices.Concat(rows, patientRows(), tightRows(),
		forWays(neighbor(60*ms), Load{Deadline: 250 * ms}),
		forWays(neighbor(100*ms).lasting(time.Minute), Load{Rate: 10, Deadline: 250 * ms}),
		forWays(neighbor(100*ms), patientBurst),
	)
}

// patientRows have replies that take most of a second, and callers with time for that.
func patientRows() []Row {
	// It always has several requests in flight.
	busy := Load{Deadline: 3 * second, Idle: 30, IdlePipelines: 8, RoundTrip: 30 * ms}
	crowded := Load{Rate: 500, Deadline: 2 * second, PoolSize: 20, RoundTrip: 10 * ms}
	return []Row{
		{Condition: far(700 * ms).lasting(5 * second), Load: crowded},
		{Condition: far(600 * ms), Load: Load{Rate: 100, Deadline: 1500 * ms}},
		{Condition: far(800 * ms), Load: Load{Way: Mutex, Rate: 100, Deadline: 2 * second}},
		{Condition: far(800 * ms), Load: Load{Rate: 100, Deadline: 5 * second, Idle: 20}},
		{Condition: far(900 * ms), Load: busy},
		{Condition: rising(900 * ms), Load: busy},
		{Condition: neighbor(400 * ms), Load: busy},
	}
}

// tightRows have replies that take more than half of the deadline.
func tightRows() []Row {
	coldBurst := Load{Rate: 10, Burst: 500, Deadline: second}
	return []Row{
		{Condition: jitter(150*ms, 5*ms), Load: Load{Deadline: 200 * ms}, Goal: Recover},
		{Condition: far(300 * ms), Load: Load{Rate: 100, Deadline: 400 * ms}, Goal: Recover},
		{Condition: far(600 * ms), Load: Load{Way: Mutex, Rate: 100, Deadline: second}, Goal: Recover},
		{Condition: far(750 * ms), Load: Load{Rate: 30, Deadline: second}, Goal: Recover},
		{Condition: neighbor(100 * ms), Load: Load{Deadline: 250 * ms}, Goal: Recover},
		{Condition: neighbor(300 * ms), Load: Load{Deadline: second}, Goal: Recover},

		// So does a dial, which the burst needs.
		{Condition: neighbor(100 * ms), Load: coldBurst, Goal: Recover},
	}
}

// heavy keeps the server 70% busy.
var heavy = Load{Rate: 175, Deadline: second, Processes: 4, PoolSize: 20, ScriptTime: 2 * ms}

// batched has batches that take Redis several reads, and a pool that the program nearly needs.
var batched = Load{
	Rate: 500, Deadline: 5 * second, Processes: 3, PoolSize: 10, RoundTrip: 10 * ms,
	ScriptTime: 700 * time.Microsecond,
}

// overloadRows have a server that lacks the time for all calls.
func overloadRows() (rows []Row) {
	add := func(c Condition, goal Goal, change func(*Load)) {
		l := heavy
		change(&l)
		rows = append(rows, Row{Condition: c, Load: l, Goal: goal})
	}
	for _, c := range []Condition{spike(3, 3*second), overload(3)} {
		add(c, StayBusy, func(*Load) {})
		add(c, StayBusy, func(l *Load) { l.Way = Mutex })
		add(c, StayBusy, func(l *Load) { l.Processes = 1 })
		add(c, StayBusy, func(l *Load) { l.Deadline = 250 * ms })
		add(c, StayBusy, func(l *Load) { l.Deadline = 5 * second })
		add(c, StayBusy, func(l *Load) { l.RoundTrip = 50 * ms })
		add(c, Recover, func(l *Load) { l.Processes = 30 })
	}
	add(overload(3), Recover, func(l *Load) { // it has time for about three calls of each process
		l.Rate, l.ScriptTime, l.Deadline, l.RoundTrip = 70, 5*ms, 250*ms, 50*ms
		l.RateAfter = 50 // at Rate, a cluster of calls can miss the deadline without any trouble
	})
	add(overload(6), StayBusy, func(*Load) {})
	add(overload(3), StayBusy, func(l *Load) { l.TTL, l.Holds = 5*second, 25 })
	add(overload(3), StayBusy, func(l *Load) { l.TTL, l.Deadline = 5*second, 5*second })
	noisy := overload(3)
	noisy.name += ", with jitter"
	noisy.last = jitter(0, 20*ms).last
	add(noisy, StayBusy, func(l *Load) { l.RoundTrip = 30 * ms })
	add(overload(3).lasting(6*second), StayBusy, func(l *Load) {
		*l = Load{Rate: 1150, Deadline: 500 * ms, Processes: 10, ScriptTime: 300 * time.Microsecond}
	})
	add(throttled(10*ms), StayBusy, func(l *Load) { *l = Load{Deadline: second} })
	add(throttled(10*ms), StayBusy, func(l *Load) { *l = Load{Deadline: 5 * second, TTL: 5 * second} })
	add(overload(6), StayBusy, func(l *Load) { *l = batched })
	add(throttled(1500*time.Microsecond), StayBusy, func(l *Load) {
		*l = batched
		l.Rate, l.ScriptTime = 1500, 0
	})
	add(pause(3*second), Recover, func(*Load) {})
	return rows
}

// mixedOverloadRows have an overload, and other trouble as well.
func mixedOverloadRows() []Row {
	patient := heavy
	patient.Deadline = 5 * second
	single, many := patient, patient
	single.Processes, single.TTL = 1, 5*second
	many.Processes = 8
	afterPause := overloadWith("after a pause", pauses(2*second, time.Minute))
	afterFailover := overloadWith("after a failover", plannedFailover())
	return []Row{
		{afterPause, heavy, StayBusy},
		{overloadWith("after a short pause", pauses(700*ms, time.Minute)), patient, StayBusy},
		{afterPause, patient, StayBusy},
		{afterFailover, heavy, StayBusy},
		{afterFailover, patient, StayBusy},
		{afterFailover, single, StayBusy},
		{afterFailover, many, Recover},
		{overloadWith("with pauses", pauses(500*ms, 3*second)), patient, StayBusy},
		{overloadWith("beside a neighbor", neighbor(100*ms)), patient, Recover},
	}
}

// overloadWith adds more trouble to an overload.
func overloadWith(name string, trouble Condition) Condition {
	c := overload(3).lasting(8 * second)
	c.name = "3 times the calls, " + name
	c.last = trouble.last
	return c
}

// dialRows have new connections that are slow, with a cold and a warm pool for pipelines.
func dialRows() (rows []Row) {
	for _, pipelines := range []int{0, 3} {
		burst := Load{Rate: 10, Burst: 200, Deadline: 500 * ms, Idle: 20, IdlePipelines: pipelines}
		rows = append(rows, forWays(hangingDials(), burst)...)
		rows = append(rows, forWays(slowLogins(second), burst)...)
		steady := Load{Way: Mutex, Deadline: 500 * ms, IdlePipelines: pipelines}
		small := burst
		small.Way, small.Idle = Mutex, 3
		distant := burst
		distant.RoundTrip, distant.Deadline = 20*ms, second
		for _, c := range []Condition{
			slowDials(2 * second), hangingDials(), refusedDials(), hangingLogins(), failingLogins(),
		} {
			for _, l := range []Load{steady, small, distant} {
				rows = append(rows, Row{Condition: c, Load: l})
			}
		}
	}
	return rows
}

// connectionRows have pooled connections that stop working.
func connectionRows() (rows []Row) {
	for _, c := range []Condition{silent(), closed(), reset(), demoted(), readOnly()} {
		busy := Load{Deadline: second, TTL: 5 * second, Idle: 20, IdlePipelines: 5}
		quiet := busy
		quiet.Way, quiet.Rate = Mutex, 10
		burst := busy
		burst.Way, burst.Rate, burst.Burst = Try, 10, 200
		distant := busy
		distant.Way, distant.RoundTrip, distant.Holds = Do, 50*ms, 50
		distant.PoolSize, distant.Idle, distant.Deadline = 100, 100, 2*second
		for _, l := range []Load{busy, quiet, burst, distant} {
			rows = append(rows, Row{Condition: c, Load: l})
		}
	}
	return rows
}

// programRows have trouble that the program causes.
func programRows() []Row {
	limited := forWays(rateLimit(600), Load{Deadline: 250 * ms})
	for i := range limited {
		limited[i].Goal = Recover // to serve more, a contender has to take the program's share
	}
	return slices.Concat(
		forWays(slowHook(200*ms), Load{Deadline: 250 * ms}),
		limited,
		forWays(blockedLogger(), Load{Deadline: second}),
		[]Row{{Condition: blockedLogger(), Load: Load{Rate: 10, Deadline: second, IDs: 1}}},
	)
}
