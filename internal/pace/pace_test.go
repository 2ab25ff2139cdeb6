package pace

import (
	"testing"
	"time"
)

// send/pace_test.go has the pace at work, against servers that are slow in various ways.

const ms = time.Millisecond

// A client feeds replies to a Pace.
type client struct {
	Pace
	now time.Time
}

// newClient returns a client that knows that its server is a millisecond away.
func newClient() *client {
	c := &client{now: time.Unix(0, 0)}
	c.replies(10, 1, ms)
	return c
}

// replies has rounds of that many requests answered, each after latency.
func (c *client) replies(rounds, requests int, latency time.Duration) {
	for range rounds {
		sent := c.now
		c.now = c.now.Add(latency)
		c.InFlight = requests
		c.Resume(c.now, 0)
		c.OnReply(c.now, Reply{Sent: sent, Requests: requests, Load: requests})
		c.InFlight = 0
	}
}

func (c *client) overload() { c.replies(2, 100, 500*ms) }

func (c *client) stall() {
	sent := c.now
	c.now = c.now.Add(time.Second)
	c.OnOverdue(c.now, sent)
}

// resume returns a step that ends a stall a second later, with that many requests queued.
func resume(queued int) func(*client) {
	return func(c *client) {
		c.now = c.now.Add(time.Second)
		c.Resume(c.now, queued)
	}
}

// limit returns how many calls with timeLeft may be in flight, up to 10 000.
func (c *client) limit(timeLeft time.Duration) (n int) {
	for n < 10_000 && c.Admits(Call, timeLeft, n) {
		n++
	}
	return n
}

// The numbers are those of the diagram in the package comment.
func TestTransitions(t *testing.T) {
	type steps []func(*client)
	overload, stall := (*client).overload, (*client).stall
	prompt := func(c *client) { c.replies(2, 100, ms) }
	quiet := func(c *client) { c.replies(3, 1, 500*ms) }
	idle := func(c *client) { c.OnArrival(c.now.Add(limitLifetime+ms), 0) }
	for name, test := range map[string]struct {
		steps steps
		want  state
	}{
		"1: slow under load":        {steps{overload}, behind},
		"not 1: prompt under load":  {steps{prompt}, free},
		"not 1: slow without load":  {steps{quiet, overload}, free},
		"2: prompt again":           {steps{overload, prompt}, free},
		"2: quiet":                  {steps{overload, quiet}, free},
		"3: from free":              {steps{stall}, stalled},
		"3: from behind":            {steps{overload, stall}, stalledBehind},
		"4: to free":                {steps{stall, resume(stalledRequests)}, free},
		"4: to behind":              {steps{overload, stall, resume(0)}, behind},
		"5: requests have piled up": {steps{stall, resume(stalledRequests + 1)}, behind},
		"idle":                      {steps{overload, idle}, free},
	} {
		c := newClient()
		for _, step := range test.steps {
			step(c)
		}
		if c.state != test.want {
			t.Errorf("%s: the state is %d, want %d", name, c.state, test.want)
		}
	}
}

// Each request has cost 5 ms.
func TestLimitFollowsTheCallersTime(t *testing.T) {
	c := newClient()
	c.overload()
	for timeLeft, want := range map[time.Duration]int{
		400 * ms:    0,   // the reply would be too late
		time.Second: 101, // half of it
		time.Hour:   181, // maxOwnDelay
	} {
		if got := c.limit(timeLeft); got != want {
			t.Errorf("with %v left, the limit is %d, want %d", timeLeft, got, want)
		}
	}
}

// A sudden delay leaves a ballot little of its second. The limit still rises quickly, but not
// once the latency has risen with it.
func TestLimitForBallotsRisesAfterAJump(t *testing.T) {
	c := newClient()
	c.replies(10, 50, ms)
	c.stall()
	resume(50)(c)
	c.replies(1, 50, 600*ms)
	c.replies(1, 100, 600*ms)
	if !c.Admits(Ballot, time.Second, 200) {
		t.Error("200 ballots are too many, although 50 and 100 took equally long")
	}
	c.replies(2, 200, 900*ms)
	if c.Admits(Ballot, time.Second, 200) {
		t.Error("more than 200 ballots are admitted, although those took longer")
	}
}

// A short delay may come from a throttled server.
func TestLimitForBallotsStaysLowAfterAShortDelay(t *testing.T) {
	c := newClient()
	c.replies(1, 1, 300*ms)
	c.stall()
	resume(50)(c)
	c.replies(1, 50, 300*ms)
	if c.Admits(Ballot, 500*ms, 100) {
		t.Error("100 ballots are admitted with 500 ms left, although 50 took 300 ms")
	}
}

// No ballot outlasts a delay of seconds, so more of them would only add to the backlog.
func TestLimitForBallotsStaysLowAfterAVeryLongDelay(t *testing.T) {
	c := newClient()
	c.replies(10, 50, ms)
	c.stall()
	resume(50)(c)
	c.replies(1, 50, 2*time.Second)
	if c.Admits(Ballot, time.Second, 100) {
		t.Error("100 ballots are admitted, although 50 took 2 s")
	}
}

func TestFewRequestsGoDuringAStall(t *testing.T) {
	c := newClient()
	c.stall()
	if got := c.limit(time.Hour); got != stalledRequests {
		t.Errorf("the limit is %d, want %d", got, stalledRequests)
	}
}

// failOver has a stall end with a rejection, after requests have piled up.
func (c *client) failOver() {
	c.stall()
	c.now = c.now.Add(time.Second)
	c.OnReadOnly(c.now, 1000, time.Hour)
}

func TestLimitAfterAFailover(t *testing.T) {
	c := newClient()
	expect := func(when string, timeLeft time.Duration, want int) {
		if got := c.limit(timeLeft); got != want {
			t.Errorf("%s, with %v left, the limit is %d, want %d", when, timeLeft, got, want)
		}
	}
	c.failOver()
	expect("at first", time.Hour, 16)
	expect("at first", ms, 0)
	c.OnReplyAfterDial(c.now, c.now)
	c.stall()
	resume(1000)(c)
	expect("after a dial and another stall", time.Hour, 16)
	c.replies(2, 32, 320*ms)
	expect("after timed replies", time.Hour, 65) // twice the first latency, at 10 ms each
	c.replies(6, 32, 320*ms)
	expect("after settleTime", time.Hour, 91) // maxOwnDelay
}

func TestLimitOfRushedCallersAfterAFailover(t *testing.T) {
	for timeLeft, want := range map[time.Duration]int{
		2 * time.Second: 16, time.Second: 32, 250 * ms: 128, 0: 256, -time.Second: 256,
	} {
		c := newClient()
		c.stall()
		c.OnReadOnly(c.now.Add(time.Second), 1000, timeLeft)
		if got := c.limit(time.Hour); got != want {
			t.Errorf("with %v left, the limit is %d, want %d", timeLeft, got, want)
		}
	}
}

func TestWhenANewMasterCountsAsSlow(t *testing.T) {
	for name, next := range map[string]struct {
		first, latency time.Duration // the first reply has a load of 16
		load           int
		want           bool
	}{
		"more requests take as long": {450 * ms, 460 * ms, 32, true},
		"they take longer":           {450 * ms, 600 * ms, 32, false},
		"the load is about the same": {450 * ms, 450 * ms, 19, false},
		"the delay is short":         {150 * ms, 150 * ms, 32, false},
	} {
		c := newClient()
		c.failOver()
		c.replies(1, 16, next.first)
		c.replies(1, next.load, next.latency)
		if got := c.IsCatchingUp(); got != next.want {
			t.Errorf("%s: IsCatchingUp returned %t", name, got)
		}
		c.replies(int(catchUpTime/next.latency)+1, next.load, next.latency)
		if c.IsCatchingUp() {
			t.Errorf("%s: it is still catching up after %v", name, catchUpTime)
		}
	}
}

// The first reply shows that the new master is near, so a later one has waited for our requests.
func TestLimitWhileANearMasterSettles(t *testing.T) {
	c := newClient()
	c.failOver()
	c.replies(3, 32, 32*ms)
	c.replies(1, 300, 600*ms)
	c.replies(1, 50, 500*ms)
	if c.estimate.others != ms {
		t.Errorf("others has jumped to %v", c.estimate.others)
	}
	if got, want := c.limit(time.Hour), 31; got != want { // settlingDelay, at 10 ms each
		t.Errorf("the limit is %d, want %d", got, want)
	}
}

// Its limit was measured under load, and may be well above or below outdatedRequests.
func TestClientThatWasBehindKeepsItsLimitInAFailover(t *testing.T) {
	for _, requests := range []int{5, 100} {
		c := newClient()
		c.replies(2, requests, 500*ms)
		want := c.limit(time.Hour)
		c.failOver()
		if got := c.limit(time.Hour); got != want {
			t.Errorf("after a load of %d, the limit is %d, want %d", requests, got, want)
		}
	}
}

// The server is probably the same, so its estimate still counts.
func TestLimitAfterALostConnection(t *testing.T) {
	c := newClient()
	c.stall()
	resume(1000)(c)
	if got := c.limit(time.Hour); got <= outdatedRequests {
		t.Errorf("the limit is %d, want more than %d", got, outdatedRequests)
	}
}

func TestWhichRequestsAFailoverMayHaveHeldUp(t *testing.T) {
	c := newClient()
	sent := c.now
	c.failOver()
	if before, after := c.OnUnclearReply(sent, 1), c.OnUnclearReply(c.now, 1); !before || after {
		t.Errorf("got %t for a request from before the rejection, and %t after", before, after)
	}
}

// The other requests may be stuck in a dial or a hook.
func TestOneRequestGoesAfterAnUnclearReply(t *testing.T) {
	c := newClient()
	sent := c.now
	c.InFlight = 10
	c.stall()
	c.OnUnclearReply(sent, 2)
	c.InFlight = 8
	if got := c.limit(time.Hour); got != 1 {
		t.Errorf("%d more requests may go, want 1", got)
	}
}

func TestRequestFromBeforeAFailoverIsNoStall(t *testing.T) {
	c := newClient()
	sent := c.now
	c.failOver()
	c.OnOverdue(c.now, sent)
	if c.IsStalled() {
		t.Error("the server counts as stalled")
	}
}

// The client has one open connection when the server becomes slow, so its other calls wait.
func TestFirstLimitCountsTheQueue(t *testing.T) {
	const queued = 100
	c := newClient()
	for _, latency := range []time.Duration{100 * ms, 320 * ms, 320 * ms} {
		sent := c.now
		c.now = sent.Add(latency)
		c.OnReply(c.now, Reply{Sent: sent, Requests: 1, Load: 1, Queued: queued})
	}
	// Each of maxWaitingLoad requests costs 10 ms. The first reply has measured others.
	if got, want := c.limit(time.Second), 66; got != want {
		t.Errorf("the limit is %d, want %d", got, want)
	}
}

// A pause looks like a slow neighbor until a reply is quick. It must not excuse the next backlog.
func TestPauseIsForgotten(t *testing.T) {
	for slowRounds, want := range map[int]time.Duration{1: ms, 6: 200 * ms} {
		c := newClient()
		c.replies(slowRounds, 1, 700*ms)
		c.replies(1, 50, 200*ms)
		if got := c.RoundTrip(c.now); got != want {
			t.Errorf("after %d slow rounds, the round trip is %v, want %v", slowRounds, got, want)
		}
	}
}

// The first replies after a long pause wait behind its backlog.
func TestLongPauseIsForgottenDespiteItsBacklog(t *testing.T) {
	c := newClient()
	c.replies(1, 1, 2*time.Second)
	c.replies(1, 50, 500*ms)
	if got := c.RoundTrip(c.now); got != ms {
		t.Errorf("the round trip is %v, want 1ms", got)
	}
}

// A pause may leave no connection idle, so that the next requests all have to dial. By the time
// that one finds a connection, other clients have built a backlog.
func TestReplyAfterADialIsAnUpperBound(t *testing.T) {
	for took, want := range map[time.Duration]time.Duration{
		350 * ms:    350 * ms,
		time.Second: 700 * ms, // a slow dial says nothing
	} {
		c := newClient()
		c.replies(2, 1, 700*ms)
		c.OnReplyAfterDial(c.now.Add(took), c.now)
		if got := c.estimate.others; got != want {
			t.Errorf("after a dial and a reply in %v, others is %v, want %v", took, got, want)
		}
	}
}

// A neighbor's commands vary, and one reply may be much quicker than the last.
func TestQuickerReplyIsNotTheEndOfAPause(t *testing.T) {
	c := newClient()
	c.replies(1, 1, time.Second)
	c.replies(1, 50, 300*ms)
	if got, want := c.RoundTrip(c.now), 300*ms; got != want {
		t.Errorf("the round trip is %v, want %v", got, want)
	}
}

// One slow period does not yet allow a longer backlog.
func TestOnlyALastingDelayAllowsMore(t *testing.T) {
	for rounds, want := range map[int]time.Duration{1: 900 * ms, 2: 1600 * ms} {
		c := newClient()
		c.replies(rounds, 1, 700*ms)
		if got := c.estimate.allowedDelay(time.Hour); got != want {
			t.Errorf("after %d slow rounds, %v are allowed, want %v", rounds, got, want)
		}
	}
}

// In an overload, others includes some of the other clients' backlog.
func TestOnlyAVerySlowServerAllowsMore(t *testing.T) {
	allowed := map[time.Duration]time.Duration{500 * ms: 900 * ms, 600 * ms: 1500 * ms}
	for others, want := range allowed {
		c := newClient()
		c.replies(2, 1, others)
		if got := c.estimate.allowedDelay(time.Hour); got != want {
			t.Errorf("beside a delay of %v, %v are allowed, want %v", others, got, want)
		}
	}
}

// The cost has risen from 5 to 8 ms, and the backlog is long.
func TestLongBacklogUsesTheHighestCost(t *testing.T) {
	c := newClient()
	c.overload()
	c.replies(1, 75, 600*ms)
	if got, want := c.limit(time.Hour), 113; got != want {
		t.Errorf("the limit is %d, want %d", got, want)
	}
}

// A jump in the latency is not the client's doing, unless its load has jumped too.
func TestJumpOfABusyClient(t *testing.T) {
	for load, want := range map[int]time.Duration{10: time.Second, 100: 30 * ms} {
		c := &client{now: time.Unix(0, 0)}
		c.replies(10, 10, 30*ms)
		c.replies(2, load, time.Second)
		if got := c.RoundTrip(c.now); got != want {
			t.Errorf("with %d requests, the round trip is %v, want %v", load, got, want)
		}
	}
}

// The server has become slow at once, under a steady load. The first slow reply takes 600 ms.
func TestWhatALargeBacklogExcuses(t *testing.T) {
	type latencies []time.Duration
	const base, large = 30 * ms, largeBacklog
	for name, test := range map[string]struct {
		load, queued int
		later        latencies
		want         time.Duration
	}{
		"the latency rises":    {10, large, latencies{900 * ms}, base},
		"the backlog is small": {10, large - 10, latencies{900 * ms}, 900 * ms},
		"the client was quiet": {1, large, latencies{900 * ms}, 600 * ms},
		"it stays level":       {10, large, latencies{620 * ms}, 620 * ms},
		"it varies after that": {10, large, latencies{600 * ms, 600 * ms, 900 * ms}, 600 * ms},
		"it doubles after that": {
			10, large, latencies{600 * ms, 600 * ms, 1300 * ms, 1300 * ms, 1300 * ms}, base,
		},
	} {
		c := &client{now: time.Unix(0, 0)}
		c.replies(10, test.load, base)
		c.replies(1, test.load, 600*ms)
		for _, latency := range test.later {
			sent := c.now
			c.now, c.InFlight = sent.Add(latency), 10
			c.OnReply(c.now, Reply{Sent: sent, Requests: 10, Load: 10, Queued: test.queued})
		}
		if got := c.estimate.excused(); got != test.want {
			t.Errorf("%s: %v are excused, want %v", name, got, test.want)
		}
	}
}

func TestLoadOfAReplyThatHasOvertakenOthers(t *testing.T) {
	for _, test := range []struct{ load, overtaken, backlog, want int }{
		{300, 280, largeBacklog, 300},
		{300, 280, largeBacklog + 1, 20},
		{300, 299, largeBacklog + 1, fewRequests + 1},
		{1, 0, largeBacklog + 1, 1},
	} {
		r := Reply{Requests: 1, Load: test.load, Overtaken: test.overtaken}
		if got := r.load(test.backlog); got != test.want {
			t.Errorf("%+v: got %d", test, got)
		}
	}
}

// A backlog has drained, and all clients have few requests in flight. Each of ours costs 10 ms.
func TestLimitAfterABacklog(t *testing.T) {
	const queued = 100
	c := newClient()
	c.overload()
	for range 8 {
		sent := c.now
		c.now = c.now.Add(30 * ms)
		c.OnReply(c.now, Reply{Sent: sent, Requests: 3, Load: 3, Queued: queued})
	}
	if got, want := c.limit(time.Second), 51; got != want {
		t.Errorf("the limit is %d, want %d", got, want)
	}
}
