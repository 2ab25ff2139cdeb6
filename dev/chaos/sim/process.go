package sim

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/dev/chaos/drive"
)

// A process is a simulated process: its clients, locks, clock and goroutines.
type process struct {
	*world
	number, slot int
	clock        *clock
	profile      profile
	retains      bool            // uses WithRetention
	acquires     bool            // uses Acquire and TryAcquire instead of locks
	uses         checker.Options // options of its locks
	clients      []*redis.Client // by site
	keyed        []*warlock.Keyed
	locks        []any // by key: a *Mutex, *RWMutex or *semaphore, or an ID in keyed
	ops          atomic.Int64
	dials        []atomic.Int64 // by site; see nextLink
	dead         atomic.Bool
	ctx          context.Context // ends with the process
	end          context.CancelFunc
	load         sync.WaitGroup

	mu            sync.Mutex // guards the fields below
	paused        bool
	deferred      []func() // frames deferred until the pause ends
	pauses        []pauseSpan
	links         []*link
	subscriptions map[int]int // number of subscribed links, by site
}

type pauseSpan struct{ from, to time.Time }

// A profile selects an option that a process gives to all its locks.
type profile int

const (
	plain          profile = iota
	retries                // WithRetry
	withoutRenewal         // WithoutRenewal
	maxHold                // WithMaxHold
)

// owner returns the owner of the process's locks, which is the same in every run.
func (p *process) owner() string { return "process " + strconv.Itoa(p.number) }

// options returns the options for the process's locks.
func (p *process) options() []warlock.Option {
	silent := slog.New(slog.DiscardHandler)
	o := []warlock.Option{
		warlock.WithClock(p.clock), warlock.WithLogger(silent),
		warlock.WithOwner(p.owner()),
	}
	switch p.profile {
	case retries:
		o = append(o, warlock.WithRetry(3, p.plan.TTL/20))
	case withoutRenewal:
		o = append(o, warlock.WithoutRenewal())
	case maxHold:
		o = append(o, warlock.WithMaxHold(p.plan.TTL))
	}
	if p.plan.Durable {
		o = append(o, warlock.WithReplicas(1))
	}
	if p.plan.Persistent {
		o = append(o, warlock.QuorumPersistent())
	}
	if p.retains {
		o = append(o, warlock.WithRetention(p.plan.Retention))
	}
	if p.uses.MinHold > 0 {
		o = append(o, warlock.WithMinHold(p.uses.MinHold))
	}
	if p.uses.MaxWait > 0 {
		o = append(o, warlock.WithMaxWait(p.uses.MaxWait))
	}
	if p.uses.Observed {
		o = append(o, warlock.WithObserver(observer{p}))
	}
	return o
}

// chooseOptions chooses the options that the plan gives to some processes.
func (p *process) chooseOptions() {
	p.uses.Observed = p.plan.Observed
	if p.number%2 == 0 {
		if !p.plan.hasSemaphores(p.number) {
			p.uses.MinHold = p.plan.MinHold
		}
	} else {
		p.uses.MaxWait = p.plan.MaxWait
	}
	p.recorder.Options(p.number, p.uses)
}

// An observer records a process's events for the checkers.
type observer struct{ *process }

// opNumber is the context key for the calling op's number.
type opNumber struct{}

func (o observer) Observe(ctx context.Context, e warlock.Event) {
	if o.dead.Load() {
		return
	}
	op, inCall := ctx.Value(opNumber{}).(int)
	key := slices.Index(o.keys, o.plan.HookPrefix+e.Key)
	if s, ok := o.locks[key].(*semaphore); ok && inCall {
		s.observe(op, e)
	} else if ok {
		s.observe(-1, e)
	}
	o.recorder.Event(&checker.Event{
		Process: o.number, Key: key, Op: op,
		Kind: checker.EventKind(e.Kind.String()), Read: e.Mode == warlock.ModeRead, Fence: e.Fence,
		At: o.now(),
	})
	o.logf(o.process, e.Key, "event: %v, token %d, of op %d", e.Kind, e.Fence, op)
}

// prefix is the prefix of all lock keys.
const prefix = "sim:"

// start starts a process in a slot.
func (w *world) start(slot int) *process {
	number := w.recorder.Start(slot, w.now())
	rng := w.newRand(uint64(number), 0)
	p := &process{world: w, number: number, slot: slot, subscriptions: make(map[int]int)}
	p.dials = make([]atomic.Int64, w.plan.Sites)
	p.ctx, p.end = context.WithCancel(context.Background())
	p.clock = &clock{
		start:  time.Now(),
		offset: time.Duration(rng.Int64N(int64(2*time.Hour))) - time.Hour,
		rate:   1 + (rng.Float64()-0.5)/125, // drifts by at most 0.4%
	}
	if !w.plan.keepsLeases() {
		p.profile = pick(rng, plain, plain, plain, retries, withoutRenewal, withoutRenewal, maxHold)
	}
	p.acquires = w.plan.Acquire && rng.IntN(2) == 0
	p.retains = w.plan.Retention > 0 && number%3 > 0 && !w.plan.hasSemaphores(number) && !p.acquires
	p.chooseOptions()
	for site := range w.plan.Sites {
		hook := drive.NewHook(number, slot, w.keys, w.now, p.recordRequest)
		if w.plan.Quorum {
			hook.Server = site
		}
		client := redis.NewClient(p.clientOptions(site))
		p.addPrefixHook(client)
		client.AddHook(hook)
		p.clients = append(p.clients, client)
	}
	if w.plan.Quorum {
		p.makeQuorumLocks()
	} else {
		p.makeLocks()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.processes[slot] = p
	w.all = append(w.all, p)
	return p
}

// makeLocks creates the process's locks, each on the client for its site.
func (p *process) makeLocks() {
	ttl := p.plan.TTL
	for _, client := range p.clients {
		p.keyed = append(p.keyed, warlock.NewKeyed(client, prefix, ttl, p.options()...))
	}
	for key := range p.keys {
		name := p.nameOf(key)
		client := p.clients[p.siteOf(key)]
		switch kind := key % 3; {
		case p.plan.hasSemaphores(p.number):
			p.locks = append(p.locks, p.newSemaphore(key))
		case p.plan.Orders:
			p.locks = append(p.locks, name[len(prefix):])
		case kind == 0:
			p.locks = append(p.locks, warlock.NewMutex(client, name, ttl, p.options()...))
		case kind == 1 && p.slot%2 == 0:
			p.locks = append(p.locks, warlock.NewRWMutex(client, name, ttl, p.options()...))
		default:
			p.locks = append(p.locks, name[len(prefix):])
		}
	}
}

// retryBackoff is how long go-redis waits before it retries a command.
const retryBackoff = 8 * time.Millisecond

// clientOptions returns the client options for a site. They vary by slot, as they
// would between services.
func (p *process) clientOptions(site int) *redis.Options {
	o := &redis.Options{
		Addr: "127.0.0.1:" + strconv.Itoa(6379+site),
		Dialer: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return p.dial(ctx, site)
		},
		DialerRetries: 1, // see dial
		ReadTimeout:   500 * time.Millisecond, WriteTimeout: 500 * time.Millisecond,
		// No backoff jitter: go-redis does not use the run's seed.
		MinRetryBackoff: retryBackoff, MaxRetryBackoff: retryBackoff,
		DisableIdentity:          true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
	if a := p.plan.Attack; a != nil {
		o.ReadTimeout = a.Timeout
	}
	if p.plan.keepsLeases() {
		o.ReadTimeout, o.WriteTimeout = staleTimeout, staleTimeout
	}
	if n := p.plan.Pool; n > 0 {
		o.PoolSize, o.PipelinePoolSize, o.PoolFIFO = n, n, p.plan.FIFO
		// The default buffers would take most of the run's time.
		o.ReadBufferSize, o.PipelineReadBufferSize, o.PipelineWriteBufferSize = 4096, 4096, 32<<10
	}
	p.varyOptions(o)
	return o
}

// varyOptions sets the client options that depend on the slot.
func (p *process) varyOptions(o *redis.Options) {
	variants := 4
	if p.plan.Disturbance != nil { // only ordinary clients have to recover
		variants = 2
		o.PipelinePoolSize = 10 // the default
	}
	switch (p.plan.FirstSlot + p.slot) % variants {
	case 1:
		o.ContextTimeoutEnabled = true
	case 2:
		o.MaxRetries = -1
	case 3:
		o.PoolSize, o.PoolTimeout = 2, 200*time.Millisecond
	}
}

// recordRequest records a request. A dead process's requests have unknown outcomes.
func (p *process) recordRequest(q *checker.Request) {
	if p.dead.Load() {
		q.Outcome = checker.Unknown // the process never sees the reply
	}
	if q.Script == checker.Renew && q.Outcome == checker.No {
		p.clock.stall() // a release that this reply starts overtakes the end of the lease, if it can
	}
	if q.MayRunLate {
		p.unanswered.Add(1)
	}
	p.recorder.Request(q)
	p.logf(p, p.keys[q.Key], "%s of %s, sent at %.6f: %s", q.Script, q.ID,
		time.Duration(q.Sent-checker.Instant(time.Hour)).Seconds(), q.Outcome)
}

func (p *process) addLink(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links = append(p.links, l)
}

// cutLinks breaks the links to s, or all links if s is nil.
func (p *process) cutLinks(s *server) {
	p.mu.Lock()
	links := slices.Clone(p.links)
	p.mu.Unlock()
	for _, l := range links {
		if s == nil || l.server == s {
			l.disconnect()
		}
	}
}

// pause stops the process's clock and links for d. Timers that do not use its
// clock keep running, but their effects are not visible outside the process.
func (p *process) pause(d time.Duration) {
	p.mu.Lock()
	if p.paused {
		p.mu.Unlock()
		return
	}
	now := time.Now()
	p.paused = true
	p.pauses = append(p.pauses, pauseSpan{now, now.Add(d)})
	p.mu.Unlock()
	p.clock.stop()
	p.scheduler.after(d, p.resume)
}

func (p *process) resume() {
	p.clock.resume()
	p.mu.Lock()
	held := p.deferred
	p.paused, p.deferred = false, nil
	p.mu.Unlock()
	for i, f := range held {
		p.scheduler.after(time.Duration(i+1)*time.Microsecond, f)
	}
}

// deferIfPaused defers f until resume if the process is paused, and reports
// whether it is.
func (p *process) deferIfPaused(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.paused {
		p.deferred = append(p.deferred, f)
	}
	return p.paused
}

func (p *process) isPaused() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.paused
}

// pausedBetween reports whether the process was paused at some time from a to b.
func (p *process) pausedBetween(a, b time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.pauses, func(s pauseSpan) bool {
		return !s.from.After(b) && !s.to.Before(a)
	})
}

// crash kills the process in slot and starts another. The dead process's goroutines
// exit soon, and meanwhile reach nobody: its links are broken and it cannot dial.
func (w *world) crash(slot int) {
	w.processes[slot].kill()
	w.run(w.start(slot), (w.plan.Ops+1)/2)
}

func (p *process) kill() {
	if p.dead.Swap(true) {
		return
	}
	p.recorder.End(p.number, p.now())
	p.cutLinks(nil)
	p.end()
	for _, c := range p.clients {
		_ = c.Close()
	}
}
