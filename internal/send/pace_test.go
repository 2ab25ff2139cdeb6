package send_test

import (
	"context"
	"fmt"
	"math/rand/v2"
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
	return wait + m.roundTrip + tieBreak
}

func (m *model) pause(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.freeAt = time.Now().Add(max(0, time.Until(m.freeAt)) + d)
}

// move replaces the server with an infinitely fast one.
func (m *model) move(roundTrip time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cost, m.roundTrip = 0, roundTrip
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

// However patient the callers are, their requests and releases add about a second.
func TestPaceKeepsALastingBacklogShort(t *testing.T) {
	for _, clients := range []int{2, 20} {
		s := modelShape{clients: clients, deadline: 15 * time.Second, roundTrip: ms}
		s.run(t, fmt.Sprint(clients), func(t *testing.T, m *model) {
			defer m.calls.Wait()
			m.offer(2*usualRate, 30*time.Second)
			for range 90 {
				m.offer(2*usualRate, time.Second)
				if backlog := m.book(0); backlog > 2*time.Second {
					t.Fatalf("the backlog is %v", backlog)
				}
			}
		})
	}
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

// The limit must rise with a delay that is not the client's doing.
func TestPaceFollowsARisingDelay(t *testing.T) {
	s := modelShape{clients: 1, deadline: 5 * time.Second, roundTrip: ms}
	for _, step := range []time.Duration{85 * ms, 95 * ms, 110 * ms} {
		s.run(t, fmt.Sprint(10*step), func(t *testing.T, m *model) {
			for i := range 10 {
				m.move(time.Duration(i+1) * step)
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

// No reply shows that the trouble has ended, because the client has nothing to send.
func TestPaceForgetsAnOldLimit(t *testing.T) {
	s := modelShape{clients: 1, deadline: 5 * time.Second, roundTrip: 40 * ms}
	s.run(t, "40ms", func(t *testing.T, m *model) {
		m.move(500 * ms)
		m.offer(usualRate, 3*time.Second)()
		m.move(40 * ms)
		time.Sleep(3 * time.Second)
		m.deadline = 150 * ms
		m.wantBurstServed(t)
	})
}
