package send_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These tests have a server that runs requests in the order of their arrival, as behind a proxy.
// Hooks stand in for it. Package conditions has Redis's own event loop.

// A model is a server that runs commands in order, and its clients. Each call sends one ordinary
// command, and then an urgent one.
type model struct {
	deadline time.Duration
	senders  []send.Sender
	random   *rand.Rand
	calls    sync.WaitGroup
	started  int

	mu              sync.Mutex // guards the following
	cost, roundTrip time.Duration
	jitter          time.Duration
	replies         int
	freeAt          time.Time
}

// A command costs 2 ms. These are in calls a second.
const capacity, usualRate = 250, 175

type modelShape struct {
	clients             int
	deadline, roundTrip time.Duration
	spike               int // the factor by which an overload exceeds usualRate
}

var modelShapes = map[string]modelShape{
	"usual":           {clients: 4, deadline: time.Second, roundTrip: ms, spike: 3},
	"one client":      {clients: 1, deadline: time.Second, roundTrip: ms, spike: 3},
	"10 clients":      {clients: 10, deadline: time.Second, roundTrip: ms, spike: 3},
	"short deadlines": {clients: 4, deadline: 250 * ms, roundTrip: ms, spike: 3},
	"long deadlines":  {clients: 4, deadline: 5 * time.Second, roundTrip: ms, spike: 3},
	"distant":         {clients: 4, deadline: 500 * ms, roundTrip: 50 * ms, spike: 3},
	"sixfold":         {clients: 4, deadline: time.Second, roundTrip: ms, spike: 6},
}

func (s modelShape) run(t *testing.T, name string, test func(*testing.T, *model)) {
	t.Run(name, func(t *testing.T) {
		redistest.InBubble(t, func(t *testing.T, server *redistest.Server) {
			m := &model{deadline: s.deadline, cost: 2 * ms, roundTrip: s.roundTrip}
			m.random = rand.New(rand.NewPCG(1, 1))
			for range s.clients {
				client := server.Client(func(o *redis.Options) { o.PoolSize = 20 })
				redistest.FillPools(t, client, 10, 10)
				client.AddHook(redistest.NoPoolChecks)
				client.AddHook(m.hook())
				m.senders = append(m.senders, send.NewPipeline(client))
			}
			m.offer(usualRate, time.Second)
			test(t, m)
		})
	})
}

func (m *model) hook() redistest.Hook {
	run := func(ctx context.Context, cmds []redis.Cmder, _ redis.ProcessPipelineHook) error {
		awaitTurn(ctx)
		time.Sleep(m.book(len(cmds)))
		for _, cmd := range cmds {
			cmd.(interface{ SetVal(any) }).SetVal("lock")
		}
		return nil
	}
	return redistest.Hook{
		Pipeline: run,
		Process: func(ctx context.Context, cmd redis.Cmder, _ redis.ProcessHook) error {
			return run(ctx, []redis.Cmder{cmd}, nil)
		},
	}
}

type turnKey struct{}

// newCall returns the context of a new call, which has its number.
func (m *model) newCall(ctx context.Context) context.Context {
	m.started++
	return context.WithValue(ctx, turnKey{}, m.started)
}

// awaitTurn sleeps for as many nanoseconds as the number of ctx's call. The scheduler would
// otherwise choose the order of the calls that one reply wakes, and each run would differ.
func awaitTurn(ctx context.Context) {
	turn, _ := ctx.Value(turnKey{}).(int)
	time.Sleep(time.Duration(turn))
}

// book gives the server that many commands, and returns how long their reply takes.
func (m *model) book(commands int) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	wait := max(0, time.Until(m.freeAt)) + time.Duration(commands)*m.cost
	m.freeAt = time.Now().Add(wait)
	m.replies++
	tieBreak := time.Duration(m.replies%97+1) * 1009 * time.Nanosecond
	return wait + m.roundTrip + m.jitter*time.Duration(m.replies*7%10)/10 + tieBreak
}

func (m *model) pause(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.freeAt = time.Now().Add(max(0, time.Until(m.freeAt)) + d)
}

// move replaces the server with an infinitely fast one.
func (m *model) move(roundTrip, jitter time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cost, m.roundTrip = 0, roundTrip
	m.jitter = jitter
}

// offer starts calls at random times for d. The function waits for all calls, and counts these.
func (m *model) offer(rate int, d time.Duration) func() (served, calls int) {
	var served atomic.Int64
	calls := 0
	for end := time.Now().Add(d); time.Now().Before(end); calls++ {
		sender := m.senders[m.random.IntN(len(m.senders))]
		ctx := m.newCall(context.Background())
		m.calls.Go(func() {
			if m.call(ctx, sender) {
				served.Add(1)
			}
		})
		time.Sleep(1 + time.Duration(m.random.ExpFloat64()*float64(time.Second))/time.Duration(rate))
	}
	return func() (int, int) {
		m.calls.Wait()
		return int(served.Load()), calls
	}
}

func (m *model) call(ctx context.Context, sender send.Sender) (served bool) {
	c := send.Echo("lock")
	c.Options = send.Options{Deadline: time.Now().Add(m.deadline), Call: new(send.Call)}
	limited, cancel := context.WithDeadline(ctx, c.Deadline)
	defer cancel()
	if sender.Send(limited, c).Err != nil {
		return false
	}
	served = limited.Err() == nil
	awaitTurn(ctx)
	c.Options = send.Options{Lane: send.Urgent}
	sender.Send(ctx, c)
	return served
}

// wantServed requires that 99% of the calls are served from the given time on.
func (m *model) wantServed(t *testing.T, from time.Duration) {
	t.Helper()
	m.offer(usualRate, from)
	if served, calls := m.offer(usualRate, 2*time.Second)(); served < calls*99/100 {
		t.Errorf("%d of %d calls were served", served, calls)
	}
}

// The clients must not get used to each other's backlog.
func TestPaceUnderALastingOverload(t *testing.T) {
	const seconds = 10
	for name, s := range modelShapes {
		s.run(t, name, func(t *testing.T, m *model) {
			m.offer(s.spike*usualRate, 20*time.Second)
			served, _ := m.offer(s.spike*usualRate, seconds*time.Second)()
			if served < seconds*capacity*80/100 {
				t.Errorf("%d calls were served, of a capacity of %d", served, seconds*capacity)
			}
		})
	}
}

// Limits keep the latency steady, which must not be mistaken for distance.
func TestPaceKeepsALastingBacklogShort(t *testing.T) {
	for _, clients := range []int{2, 20} {
		s := modelShape{clients: clients, deadline: 15 * time.Second, roundTrip: ms}
		s.run(t, fmt.Sprint(clients), func(t *testing.T, m *model) {
			defer m.calls.Wait()
			m.offer(2*usualRate, 30*time.Second)
			for range 90 {
				m.offer(2*usualRate, time.Second)
				if backlog := m.book(0); backlog > 1500*ms {
					t.Fatalf("the backlog is %v", backlog)
				}
			}
		})
	}
}

// A fixed number of callers keeps the latency steady. That does not show room for a burst.
func TestPaceLimitsABurstAfterASteadyBacklog(t *testing.T) {
	s := modelShape{clients: 1, deadline: 5 * time.Second, roundTrip: ms}
	s.run(t, "100 callers", func(t *testing.T, m *model) {
		defer m.calls.Wait()
		callUntil := func(end time.Time, callers int) {
			for range callers {
				ctx := m.newCall(context.Background())
				m.calls.Go(func() {
					for awaitTurn(ctx); time.Now().Before(end); awaitTurn(ctx) {
						m.call(ctx, m.senders[0])
					}
				})
			}
		}
		end := time.Now().Add(90 * time.Second)
		callUntil(end, 100)
		time.Sleep(85 * time.Second)
		callUntil(end, 3000)
		for range 50 {
			time.Sleep(100 * ms)
			if backlog := m.book(0); backlog > 2*time.Second {
				t.Fatalf("the backlog is %v", backlog)
			}
		}
	})
}

// The requests that have piled up during a pause must not all be sent when it ends.
func TestPaceAfterAPauseInAnOverload(t *testing.T) {
	const seconds = 3
	for _, name := range []string{"usual", "one client", "distant"} {
		modelShapes[name].run(t, name, func(t *testing.T, m *model) {
			m.pause(2 * time.Second)
			m.offer(3*usualRate, 2*time.Second)
			served, _ := m.offer(3*usualRate, seconds*time.Second)()
			if served < seconds*capacity*80/100 {
				t.Errorf("%d calls were served, of a capacity of %d", served, seconds*capacity)
			}
		})
	}
}

func TestPaceAfterAFailover(t *testing.T) {
	// The burst has a second left when the pause ends, or most of a minute.
	for timeout, want := range map[time.Duration]int64{2 * time.Second: 32, time.Minute: 16} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			if got := inFlightAfterAFailover(t, s, timeout); got != want {
				t.Errorf("with a timeout of %v, %d requests are in flight, want %d", timeout, got, want)
			}
		})
	}
}

// inFlightAfterAFailover has the old master pause, and then reject what it has. A burst with
// timeout and a few patient calls arrive meanwhile. The new master has yet to reply.
func inFlightAfterAFailover(t *testing.T, s *redistest.Server, timeout time.Duration) int64 {
	var inFlight atomic.Int64
	client := s.Client()
	client.AddHook(countEchoes(&inFlight))
	sender := send.NewPipeline(client)
	s.Link.SetDelay(ms)
	for range 3 {
		sendBatch(t, sender, 2, time.Second)
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	start := func(n int, timeout, pause time.Duration) {
		cmd := send.Echo("lock")
		cmd.Deadline = time.Now().Add(timeout)
		for range n {
			calls.Go(func() {
				if err := sender.Send(t.Context(), cmd).Err; err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(pause)
	}
	resumeOld := holdScripts(s.Link)
	start(1, time.Minute, time.Second) // it makes the stall known
	start(200, timeout, 500*ms)
	start(5, time.Minute, 500*ms)
	s.Link.Demote()
	defer holdScripts(s.Link)()
	resumeOld()
	time.Sleep(200 * ms)
	return inFlight.Load()
}

// holdScripts delays the scripts that arrive from now on, until resume is called.
func holdScripts(link *redistest.Link) (resume func()) {
	resumed := make(chan struct{})
	link.InjectFaults(func(int) redistest.Fault {
		<-resumed
		return redistest.NoFault
	})
	return func() { close(resumed) }
}

// countEchoes returns a hook that counts the commands of [send.Echo] that are in flight.
func countEchoes(inFlight *atomic.Int64) redistest.Hook {
	count := func(cmds ...redis.Cmder) (end func()) {
		var n int64
		for _, cmd := range cmds {
			if slices.Contains(cmd.Args(), send.Echo("").Script) {
				n++
			}
		}
		inFlight.Add(n)
		return func() { inFlight.Add(-n) }
	}
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			defer count(cmd)()
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			defer count(cmds...)()
			return next(ctx, cmds)
		},
	}
}

// In doubt, a client sends more. Replies must stay in time.
func TestPaceSurvivesAWrongGuess(t *testing.T) {
	for clients := 2; clients <= 5; clients++ {
		s := modelShape{clients: clients, deadline: time.Second, roundTrip: ms}
		s.run(t, fmt.Sprint(clients), func(t *testing.T, m *model) {
			defer m.calls.Wait()
			m.offer(2*usualRate, 3*time.Second)
			for range 100 {
				m.offer(2*usualRate, 100*ms)
				if backlog := m.book(0); backlog > s.deadline*3/4 {
					t.Fatalf("the backlog is %v", backlog)
				}
			}
		})
	}
}

// The server moves away, so far that deadlines leave little to spare.
func TestPaceTellsDistanceFromOverload(t *testing.T) {
	jitters := map[time.Duration]time.Duration{10 * ms: 60 * ms, 40 * ms: 20 * ms, 150 * ms: 15 * ms}
	for roundTrip, jitter := range jitters {
		s := modelShape{clients: 1, deadline: (roundTrip + jitter) * 14 / 10, roundTrip: ms}
		s.run(t, fmt.Sprint(roundTrip), func(t *testing.T, m *model) {
			m.move(roundTrip, jitter)
			m.wantServed(t, 500*ms)
		})
		for _, s.deadline = range []time.Duration{s.deadline, 2*roundTrip + 2*jitter} {
			name := fmt.Sprint(roundTrip, " while it is behind, deadline ", s.deadline)
			s.run(t, name, func(t *testing.T, m *model) {
				m.offer(3*usualRate, time.Second)
				m.move(roundTrip, jitter)
				if s.deadline < 2*roundTrip { // the limit has to fall all the way, and rise again
					m.offer(usualRate, 3*time.Second)
				}
				m.wantServed(t, 3*time.Second)
			})
		}
	}
}

// A delay that grows looks like a backlog, until it stops.
func TestPaceFollowsARisingDelay(t *testing.T) {
	s := modelShape{clients: 1, deadline: 5 * time.Second, roundTrip: ms}
	for _, step := range []time.Duration{85 * ms, 95 * ms, 110 * ms} {
		s.run(t, fmt.Sprint(10*step), func(t *testing.T, m *model) {
			for i := range 10 {
				m.move(time.Duration(i+1)*step, 0)
				m.offer(usualRate, time.Second)
			}
			m.wantServed(t, 20*time.Second)
		})
	}
}

// Calls with plenty of time keep the latency at a second, which is more than half of the waiter's.
func TestPaceGivesAWaiterItsTurn(t *testing.T) {
	s := modelShape{clients: 1, deadline: time.Minute, roundTrip: ms}
	s.run(t, "short deadline", func(t *testing.T, m *model) {
		wait := m.offer(3*usualRate, 4*time.Second)
		c := send.Echo("lock")
		c.Options = send.Options{Deadline: time.Now().Add(1600 * ms), Lane: send.Waiter}
		if r := m.senders[0].Send(t.Context(), c); r.Err != nil || time.Now().After(c.Deadline) {
			t.Errorf("Send returned %v with %v left", r.Err, time.Until(c.Deadline))
		}
		wait()
	})
}

// Redis reads only part of a large batch in each turn of its event loop. So what the limit admits
// is spread over the connections, however many requests wait behind it.
func TestPaceSpreadsWhatItAdmits(t *testing.T) {
	const roundTrip = 350 * ms
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		redistest.FillPools(t, client, 10, 10)
		sizes := make(chan int, 1000)
		note := func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			sizes <- len(cmds)
			return next(ctx, cmds)
		}
		client.AddHook(redistest.Hook{Pipeline: note})
		sender := send.NewPipeline(client)
		s.Link.SetDelay(ms)
		sendBatch(t, sender, 2, time.Second)
		s.Link.SetDelay(roundTrip / 2)
		for range 3 { // so there is a limit, of just over 155 requests
			sendBatch(t, sender, 60, time.Minute)
		}
		var full sync.WaitGroup
		defer full.Wait()
		full.Go(func() { sendBatch(t, sender, 155, time.Minute) })
		time.Sleep(ms)
		for len(sizes) > 0 {
			<-sizes
		}
		defer sendEach(t, sender, 800, time.Minute).Wait()
		time.Sleep(roundTrip * 3 / 2)
		largest := 0
		for len(sizes) > 0 {
			largest = max(largest, <-sizes)
		}
		if want := 67; largest != want { // a share of the whole queue would be 160
			t.Errorf("the largest batch has %d commands, want %d", largest, want)
		}
	})
}

// Callers that ask again after each reply fill the limit by themselves.
func TestPaceStarvesNoLane(t *testing.T) {
	lanes := []send.Lane{send.NewCall, send.Waiter, send.RepeatedRelease}
	s := modelShape{clients: 1, deadline: time.Second, roundTrip: ms}
	for _, busy := range lanes {
		s.run(t, fmt.Sprint("lane ", busy), func(t *testing.T, m *model) {
			sendIn := func(ctx context.Context, lane send.Lane) error {
				c := send.Echo("lock")
				c.Lane = lane
				return m.senders[0].Send(ctx, c).Err
			}
			defer m.calls.Wait()
			polling, stop := context.WithCancel(t.Context())
			defer stop()
			for range 1500 {
				ctx := m.newCall(polling)
				m.calls.Go(func() {
					for awaitTurn(ctx); sendIn(ctx, busy) == nil; {
						awaitTurn(ctx)
					}
				})
			}
			time.Sleep(10 * time.Second)
			for _, lane := range lanes {
				ctx, cancel := context.WithTimeout(t.Context(), 2500*ms)
				defer cancel()
				if lane != busy && sendIn(ctx, lane) != nil {
					t.Errorf("lane %d got no reply", lane)
				}
			}
			stop()
			time.Sleep(time.Minute)
		})
	}
}

// Releases that are repeated after packet loss have no deadline, but must not raise the latency.
func TestPaceSpreadsRepeatsOut(t *testing.T) {
	s := modelShape{clients: 1, deadline: 500 * ms, roundTrip: ms}
	s.run(t, "burst", func(t *testing.T, m *model) {
		m.offer(3*usualRate, 2*time.Second)
		c := send.Echo("lock")
		c.Lane = send.RepeatedRelease
		for range 500 {
			m.calls.Go(func() { m.senders[0].Send(t.Context(), c) })
		}
		wait := m.offer(usualRate, 100*ms)
		if latency := m.book(0); latency > s.deadline {
			t.Errorf("the latency is %v", latency)
		}
		wait()
	})
}

func TestPaceRemembersDistanceAfterAPause(t *testing.T) {
	s := modelShape{clients: 1, deadline: 250 * ms, roundTrip: ms}
	s.run(t, "150ms", func(t *testing.T, m *model) {
		m.move(150*ms, 0)
		for range 5 {
			m.offer(usualRate, 2*time.Second)
			m.pause(time.Second)
			m.wantServed(t, 2*time.Second)
		}
	})
}

// wantBurstServed requires that 100 calls at once are served.
func (m *model) wantBurstServed(t *testing.T) {
	t.Helper()
	const calls = 100
	var served atomic.Int64
	for range calls {
		ctx := m.newCall(context.Background())
		m.calls.Go(func() {
			if m.call(ctx, m.senders[0]) {
				served.Add(1)
			}
		})
	}
	m.calls.Wait()
	if served.Load() != calls {
		t.Errorf("%d of %d calls were served", served.Load(), calls)
	}
}

// Its few requests cannot be why the server is slow, and there is no time for a second round trip.
func TestPaceDoesNotLimitAQuietClient(t *testing.T) {
	s := modelShape{clients: 1, deadline: 250 * ms, roundTrip: ms}
	busyTimes := map[string]time.Duration{"always": 0, "after an overload": time.Second}
	for name, busyTime := range busyTimes {
		s.run(t, name, func(t *testing.T, m *model) {
			m.offer(3*usualRate, busyTime)
			m.move(150*ms, 0)
			m.offer(5, 5*time.Second)()
			m.wantBurstServed(t)
		})
	}
}

// No reply shows that the trouble has ended, because the client has nothing to send.
func TestPaceForgetsAnOldLimit(t *testing.T) {
	s := modelShape{clients: 1, deadline: 5 * time.Second, roundTrip: 40 * ms}
	s.run(t, "40ms", func(t *testing.T, m *model) {
		m.move(500*ms, 0)
		m.offer(usualRate, 3*time.Second)()
		m.move(40*ms, 0)
		time.Sleep(3 * time.Second)
		m.deadline = 70 * ms
		m.wantBurstServed(t)
	})
}
