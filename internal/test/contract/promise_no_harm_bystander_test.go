package contract_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A bystander is a program that sends steady GETs on a client, while Redis has a fault. It runs
// once alone, and once with locks on the same client. The locks must not make it fare worse.

const (
	bystanderInterval = 20 * time.Millisecond // between two GETs, and between two locks
	bystanderIdle     = 40                    // connections before the fault, if the pool has room
	warmUp            = 200 * time.Millisecond
	faultLength       = 2 * time.Second
	recoveryTime      = 2 * time.Second
	longWait          = 100 * time.Millisecond
)

// Requests that start at one instant would race for a connection. So each kind has its own time
// within an interval, and GETs start at 0. A round trip takes 2 ms. Without a fault, only the
// Keyed's renewals, which have jitter, can meet other requests.
const (
	lockPhase  = 2500 * time.Microsecond // of the short locks, whose releases start at 14.5 ms
	mutexPhase = 4 * time.Millisecond    // of the held Mutex, which is renewed at 10.7 and 17.3 ms
	faultPhase = 7 * time.Millisecond
)

// An experience is what a bystander notices.
type experience struct {
	failed     int64 // GETs
	failedLate int64 // those that began over a second after the fault, when go-redis dials again
	waits      int64 // GETs that took longer than longWait
	dials      int64
	hookErrors int64 // commands of any kind that a hook saw get no reply
}

// exceeds reports whether e is worse than base by more than allowed, in any respect.
func (e experience) exceeds(base, allowed experience) bool {
	if base.failed == 0 {
		allowed.failed = 0
	}
	return e.failed > base.failed+allowed.failed || e.failedLate > base.failedLate ||
		e.waits > base.waits+allowed.waits || e.dials > base.dials+allowed.dials ||
		e.hookErrors > base.hookErrors+allowed.hookErrors
}

// A bystanderFault lasts for faultLength, unless it has no end.
type bystanderFault struct {
	begin, end func(*bystander)
	opts       []warlock.Option

	// allowed is what the locks may add. They may add failures only to those that the program has
	// anyway, because they change which of its commands get a connection first.
	allowed experience
}

func onLink(f func(*redistest.Link)) func(*bystander) { return func(b *bystander) { f(b.link) } }

func withError(text string) func(*bystander) {
	return func(b *bystander) { b.link.SetError(text) }
}

func withReplicas(n int) func(*bystander) { return func(b *bystander) { b.link.SetReplicas(n) } }

// Under any fault, locks may open the pool for pipelines, and dial to check on the others.
const ownDials = redis.DefaultPipelinePoolSize + 10

// getsPerSecond is how many GETs are affected if go-redis takes one more second to dial again.
const getsPerSecond = int64(time.Second / bystanderInterval)

// Closed connections may all be replaced, but fail too few requests to open a circuit breaker.
var afterClosing = experience{dials: bystanderIdle, hookErrors: 4}

var bystanderFaults = map[string]bystanderFault{
	"none": {},
	"pause": {
		begin: onLink((*redistest.Link).Freeze), end: onLink((*redistest.Link).Thaw),
		allowed: experience{failed: 10, waits: getsPerSecond, dials: ownDials},
	},
	"error replies": {
		begin: withError("LOADING the dataset"), end: withError(""),
		allowed: experience{failed: 10, dials: 2 * ownDials}, // handshakes fail too
	},
	"read-only": {
		begin: onLink((*redistest.Link).DemoteForGood), end: onLink((*redistest.Link).Promote),
		allowed: experience{dials: 300},
	},
	"dead replica": {
		begin: withReplicas(0), end: withReplicas(1), opts: []warlock.Option{warlock.WithReplicas(1)},
		allowed: experience{dials: ownDials},
	},
	"refused dials": {begin: func(b *bystander) { b.client.AddHook(refuseDials(faultLength)) }},
	"silent connections": {
		begin: onLink((*redistest.Link).Silence),
		allowed: experience{ // each silent connection is replaced, and may fail one request
			failed: 10, dials: ownDials + bystanderIdle, hookErrors: bystanderIdle,
		},
	},
	"closed connections": {begin: onLink((*redistest.Link).HangUp), allowed: afterClosing},
	"reset connections":  {begin: onLink((*redistest.Link).Reset), allowed: afterClosing},
	"outage": { // the locks' own requests fail, each after several dials
		begin: onLink((*redistest.Link).Down), end: onLink((*redistest.Link).Up),
		allowed: experience{failed: getsPerSecond, waits: getsPerSecond, dials: 400, hookErrors: 1500},
	},
}

// A bystanderClient is a way to configure or use the client.
type bystanderClient struct {
	option  func(*redis.Options)
	prepare func(*bystander)
	always  bool // not only among the long tests

	// renewalDials means that the Keyed's first renewal must open a connection for pipelines,
	// whatever the fault. See TestRenewalSparesIdleConnections.
	renewalDials bool

	// meetingDials means that a call opens such a connection if it meets a renewal, which depends
	// on the jitter. See TestCallThatMeetsARenewalInASmallPool.
	meetingDials bool
}

var bystanderClients = map[string]bystanderClient{
	"default":      {},
	"MinIdleConns": {option: func(o *redis.Options) { o.MinIdleConns = 20 }},
	"small pool": {always: true, meetingDials: true, option: func(o *redis.Options) {
		o.PoolSize = 4
		o.PoolTimeout = 200 * time.Millisecond
	}},
	"full pool": {
		option: func(o *redis.Options) { o.PoolSize = 20 },
		prepare: func(b *bystander) {
			b.sendPipeline()
			b.fillPool()
		},
	},
	"full pool, no pipeline yet": {
		option:       func(o *redis.Options) { o.PoolSize = 20 },
		prepare:      (*bystander).fillPool,
		renewalDials: true,
		meetingDials: true,
	},
	"slow dials": {prepare: func(b *bystander) {
		b.link.SetDialRoundTrips(redistest.TLSRoundTrips)
	}},
	"observing hook":  {prepare: (*bystander).observe},
	"circuit breaker": {always: true, prepare: (*bystander).addBreaker},
}

type bystander struct {
	t      *testing.T
	link   *redistest.Link
	client *redis.Client
	group  sync.WaitGroup

	failed, failedLate, waits, dials, hookErrors atomic.Int64
}

func newBystander(t *testing.T, s *redistest.Server, c bystanderClient) *bystander {
	b := &bystander{t: t, link: s.Link}
	b.link.SetDelay(time.Millisecond)
	b.link.SetReplicas(1)
	b.client = s.Client(manyConnections, func(o *redis.Options) {
		o.PoolSize = 2 * bystanderIdle
		o.PipelinePoolSize = 0 // the default
		o.MinRetryBackoff = bystanderInterval
		o.MaxRetryBackoff = bystanderInterval // so that it is not random
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			b.dials.Add(1)
			return s.Dial(ctx, network, addr)
		}
		if c.option != nil {
			c.option(o)
		}
	})
	for range min(bystanderIdle, b.client.Options().PoolSize) {
		b.group.Go(func() { b.client.Ping(t.Context()) })
	}
	b.group.Wait()
	if c.prepare != nil {
		c.prepare(b)
	}
	return b
}

// fillPool makes the program hold all connections but one, as workers do with BLPOP.
func (b *bystander) fillPool() {
	for range b.client.Options().PoolSize - 1 {
		b.t.Cleanup(takeConnection(b.t, b.client))
	}
}

// sendPipeline opens the first connection of the pool for pipelines.
func (b *bystander) sendPipeline() {
	pipe := b.client.Pipeline()
	pipe.Ping(b.t.Context())
	if _, err := pipe.Exec(b.t.Context()); err != nil {
		b.t.Fatal(err)
	}
}

func (b *bystander) observe() { b.client.AddHook(countErrors(&b.hookErrors)) }

// addBreaker adds a circuit breaker that opens for good after 5 failures in a row.
func (b *bystander) addBreaker() {
	defer b.observe() // inside the breaker
	var failures atomic.Int64
	b.client.AddHook(around(func(send func() error) error {
		if failures.Load() >= 5 {
			return errors.New("the circuit breaker is open")
		}
		err := send()
		if isFailure(err) {
			failures.Add(1)
		} else if failures.Load() < 5 {
			failures.Store(0)
		}
		return err
	}))
}

// repeat starts f at each interval until ctx ends. It numbers the calls from 0.
func (b *bystander) repeat(ctx context.Context, f func(n int)) {
	b.group.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			b.group.Go(func() { f(n) })
			time.Sleep(bystanderInterval)
		}
	})
}

// holdUntilDone returns a function that returns at the given time after its context has ended.
// Different times keep the releases apart.
func holdUntilDone(after time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		<-ctx.Done()
		time.Sleep(after)
		return nil
	}
}

// lock holds two leases, and keeps taking other locks in various ways, until ctx ends.
func (b *bystander) lock(ctx context.Context, opts []warlock.Option) {
	opts = append([]warlock.Option{silently}, opts...)
	work := func(context.Context) error {
		time.Sleep(bystanderInterval / 2)
		return nil
	}
	keyed := warlock.NewKeyed(b.client, locktest.Prefix, staleTTL/2, opts...)
	mutex := func(key string) *warlock.Mutex {
		return warlock.NewMutex(b.client, key, staleTTL/2, opts...)
	}
	time.Sleep(mutexPhase)
	b.group.Go(func() { _ = mutex("held").Do(ctx, holdUntilDone(0)) }) // other tests check results
	time.Sleep(bystanderInterval - mutexPhase + lockPhase)
	b.group.Go(func() { _ = keyed.Do(ctx, "held", holdUntilDone(bystanderInterval)) })
	time.Sleep(bystanderInterval)
	b.repeat(ctx, func(n int) {
		ctx, cancel := context.WithTimeout(b.t.Context(), 2*faultLength)
		defer cancel()
		switch key := fmt.Sprint(n); n % 3 {
		case 0:
			_ = mutex(key).Do(ctx, work)
		case 1:
			_ = keyed.Do(ctx, key, work)
		case 2:
			_, _ = warlock.TryDo(ctx, b.client, key, staleTTL/2, work, opts...)
		}
	})
}

// get sends one of the program's GETs.
func (b *bystander) get(late time.Time) {
	start := time.Now()
	err := b.client.Get(b.t.Context(), "cached").Err()
	if time.Since(start) > longWait {
		b.waits.Add(1)
	}
	if err != redis.Nil {
		b.failed.Add(1)
		if start.After(late) {
			b.failedLate.Add(1)
		}
	}
}

// run returns what the program experiences from the beginning of the fault.
func (b *bystander) run(fault bystanderFault, withLocks bool) experience {
	ctx, stop := context.WithCancel(b.t.Context())
	defer stop()
	late := time.Now().Add(warmUp + faultLength + time.Second + longWait)
	b.repeat(ctx, func(int) { b.get(late) })
	if withLocks {
		b.group.Go(func() { b.lock(ctx, fault.opts) })
	}
	time.Sleep(warmUp + faultPhase)
	dials := b.dials.Load()
	for _, step := range []struct {
		do    func(*bystander)
		sleep time.Duration
	}{{fault.begin, faultLength}, {fault.end, recoveryTime}} {
		if step.do != nil {
			step.do(b)
		}
		time.Sleep(step.sleep)
	}
	stop()
	b.group.Wait()
	time.Sleep(staleTTL) // abandoned requests end
	return experience{
		failed: b.failed.Load(), failedLate: b.failedLate.Load(), waits: b.waits.Load(),
		dials: b.dials.Load() - dials, hookErrors: b.hookErrors.Load(),
	}
}

func TestPromiseTheProgramsClientIsNotHarmed(t *testing.T) {
	clients := redistest.Sample(bystanderClients, "circuit breaker", "small pool")
	faults := redistest.Sample(bystanderFaults,
		"closed connections", "dead replica", "pause", "read-only")
	for faultName, fault := range faults {
		for clientName, client := range redistest.SampleFor(faultName, faults, clients) {
			t.Run(faultName+"/"+clientName, func(t *testing.T) {
				if !client.always {
					redistest.SkipUnlessLong(t)
				}
				allowed := fault.allowed
				if client.meetingDials && allowed.dials == 0 {
					redistest.FixJitter(t)
				}
				if client.renewalDials {
					allowed.dials = max(allowed.dials, 1)
				}
				var alone, beside experience
				for _, e := range []*experience{&alone, &beside} {
					redistest.AllowPoolWaits(t)
					redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
						*e = newBystander(t, s, client).run(fault, e == &beside)
					})
				}
				t.Logf("alone: %+v; beside locks: %+v", alone, beside)
				if beside.exceeds(alone, allowed) {
					t.Errorf("the locks may add only %+v", allowed)
				}
			})
		}
	}
}
