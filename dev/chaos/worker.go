package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/rpc"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"go.uber.org/goleak"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// This file implements a worker: a process that locks and unlocks until it is
// stopped or killed. It reads its job from the environment. A line on standard
// input names a step, and EOF makes it exit. It reports what it does as JSON
// messages on standard output.
//
// A worker knows nothing about faults. It relies only on the library's
// guarantees.

// jobVar is the environment variable that makes a process a worker.
const jobVar = "WARLOCK_CHAOS_JOB"

// A job is a worker's configuration.
type job struct {
	Process, Slot int
	Seed          uint64
	Backend       string            // backend kind
	Addrs         []string          // server or Sentinel addresses
	Proxies       map[string]string // this worker's proxy for each address
	Store         string            // the store's socket
	TTL           time.Duration
	Keys          []string
	Load          load
	CA, Cert      *redistest.Cert // nil without TLS
}

// A load describes how a worker uses the locks.
type load struct {
	Reads  float64       // fraction of holds that read, if the lock has readers
	Hold   time.Duration // the longest hold
	Even   bool          // hold times are uniform instead of mostly short
	Single bool          // each op has its own client and lock
	Pause  time.Duration // longest pause between ops, or 0 for 20 ms
	// Retains enables retention, and makes each worker mostly use one key.
	Retains bool
	// Replicas is the argument of WithReplicas, or 0 for none.
	Replicas int
	Permits  int // if not 0, every lock is a semaphore with this limit
}

// goroutines is the number of locking goroutines per worker.
const goroutines = 4

// A message is one report from a worker. Exactly one field is set.
type message struct {
	Op      *checker.Op      `json:",omitempty"`
	Request *checker.Request `json:",omitempty"`
	Done    bool             `json:",omitempty"` // a step is complete
	Problem string           `json:",omitempty"` // a call failed that is not an op
	Left    *leaks           `json:",omitempty"` // the last message
}

// leaks describes what a worker leaked after its load ended.
type leaks struct {
	Goroutines string // their stacks, or empty
	IDs        int    // IDs still in use in the Keyed
}

// A worker is the state of a worker process.
type worker struct {
	*job
	store   *rpc.Client
	ops     atomic.Int64   // number of ops started
	closing sync.WaitGroup // goroutines that close single-use clients
	tls     *tls.Config    // nil without TLS
	quiet   sync.RWMutex   // locked during a quiet spell; each op of the load read-locks it

	mu  sync.Mutex // guards out
	out *json.Encoder
}

// work runs the JSON-encoded job in text, and returns at EOF on in.
func work(text string, in io.Reader, out io.Writer) error {
	logging.Disable()           // go-redis would log broken connections
	signal.Ignore(os.Interrupt) // the parent gets Ctrl-C too, and stops this process
	w := &worker{job: new(job), out: json.NewEncoder(out)}
	if err := json.Unmarshal([]byte(text), w.job); err != nil {
		return fmt.Errorf("decoding the job: %w", err)
	}
	var err error
	if w.store, err = rpc.Dial("unix", w.Store); err != nil {
		return fmt.Errorf("connecting to the store: %w", err)
	}
	defer w.store.Close()
	if usesTLS(w.Backend) {
		if w.tls, err = w.tlsConfig(); err != nil {
			return fmt.Errorf("loading the certificates: %w", err)
		}
	}
	s := w.newLockSet()
	ctx, ended := w.watchInput(in, s)
	s.wait(ctx)
	before := append(clientGoroutines, goleak.IgnoreCurrent())
	var group sync.WaitGroup
	for g := range goroutines {
		group.Go(func() { w.run(ctx, g, s) })
	}
	group.Wait()
	w.closing.Wait()
	w.send(message{Left: &leaks{leaked(before), s.keyed.Len()}})
	<-ended
	return s.close()
}

// watchInput runs the steps that it reads from in. It returns a context that is
// canceled at stepStop, and a channel that is closed at EOF.
func (w *worker) watchInput(in io.Reader, s *lockSet) (context.Context, <-chan struct{}) {
	lines := bufio.NewScanner(in)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { // ends with the input
		var steps sync.WaitGroup
		for lines.Scan() && step(lines.Text()) != stepStop {
			next := step(lines.Text())
			steps.Go(func() { w.runStep(next, s) })
		}
		steps.Wait()
		stop()
		for lines.Scan() {
		}
		close(ended)
	}()
	return ctx, ended
}

// clientGoroutines ignores the goroutines that a Cluster or Sentinel client
// starts when it discovers servers, and keeps until it is closed.
var clientGoroutines = []goleak.Option{
	goleak.IgnoreTopFunction(
		"github.com/redis/go-redis/v9/maintnotifications.(*CircuitBreakerManager).cleanupLoop"),
	goleak.IgnoreAnyFunction("github.com/redis/go-redis/v9.(*sentinelFailover).listen"),
	goleak.IgnoreAnyFunction("github.com/redis/go-redis/v9.(*channel).initHealthCheck.func1"),
	goleak.IgnoreAnyFunction("github.com/redis/go-redis/v9.(*channel).initMsgChan.func1"),
}

// leaked waits up to 10 s for all goroutines except others to exit, and returns
// the stacks of those that remain. The library keeps its subscription for 1 s.
func leaked(others []goleak.Option) string {
	const most = 10 * time.Second
	for began := time.Now(); ; {
		err := goleak.Find(others...)
		if err == nil {
			return ""
		}
		if time.Since(began) > most {
			return err.Error()
		}
	}
}

// send writes a message unbuffered, so that it survives a kill.
func (w *worker) send(m message) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.out.Encode(m); err != nil {
		os.Exit(3) // the parent process is gone
	}
}

// clientOptions returns go-redis's defaults for a backend with TLS. Otherwise settings vary by
// slot, as they would between services.
func (w *worker) clientOptions(addrs []string) *redis.UniversalOptions {
	if usesTLS(w.Backend) {
		return &redis.UniversalOptions{Addrs: addrs, TLSConfig: w.tls}
	}
	o := &redis.UniversalOptions{Addrs: addrs, Dialer: w.dial}
	switch w.Slot {
	case 1:
		o.ContextTimeoutEnabled = true
	case 2:
		o.ReadTimeout, o.WriteTimeout = 200*time.Millisecond, 200*time.Millisecond
	case 3:
		o.MaxRetries = -1
	case 4:
		o.PoolSize, o.PoolTimeout = 2, 500*time.Millisecond
	case 5:
		o.ContextTimeoutEnabled, o.ReadTimeout = true, 500*time.Millisecond
	}
	return o
}

// client returns a new client.
func (w *worker) client(addrs []string, hook redis.Hook) redis.UniversalClient {
	o := w.clientOptions(addrs)
	switch w.Backend {
	case sentinel:
		o.MasterName = masterName
		client := redis.NewFailoverClient(o.Failover())
		client.AddHook(hook)
		return client
	case cluster, tlsCluster:
		client := redis.NewClusterClient(o.Cluster())
		client.OnNewNode(func(node *redis.Client) { node.AddHook(hook) })
		return client
	}
	client := redis.NewClient(o.Simple())
	client.AddHook(hook)
	return client
}

// dial connects to addr through its proxy.
func (w *worker) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if proxy, ok := w.Proxies[addr]; ok {
		addr = proxy
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// run runs ops one after another until ctx is done.
func (w *worker) run(ctx context.Context, g int, s *lockSet) {
	rng := rand.New(rand.NewPCG(w.Seed, uint64(w.Process*goroutines+g)))
	const usual = 20 * time.Millisecond
	pause := cmp.Or(w.Load.Pause, usual)
	for ctx.Err() == nil {
		w.runRandomOp(g, rng, s)
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(rng.Int64N(int64(pause)))):
		}
	}
}

// chooseKey picks the key for an op.
func (w *worker) chooseKey(rng *rand.Rand) int {
	const own = 0.95
	if key := rng.IntN(len(w.Keys)); !w.Load.Retains || rng.Float64() >= own {
		return key
	}
	return w.Slot % len(w.Keys)
}

// runRandomOp runs an op of the load, after any quiet spell.
func (w *worker) runRandomOp(g int, rng *rand.Rand, s *lockSet) {
	w.quiet.RLock()
	defer w.quiet.RUnlock()
	w.runOp(g, w.chooseKey(rng), w.Load.choose(rng), s)
}

func (w *worker) runOp(g, key int, c choices, s *lockSet) {
	o := &checker.Op{
		Process: w.Process, Slot: w.Slot, Number: int(w.ops.Add(1)), Goroutine: g, Key: key,
	}
	if w.Load.Single {
		s = w.newLockSet()
		defer w.closing.Go(func() { // delayed, because a background release may be pending
			time.Sleep(2 * w.TTL)
			_ = s.close()
		})
	}
	a := s.newAttempt(o, c.read, w)
	defer func() {
		if r := recover(); r != nil { // for example, from a failed unlock
			o.Problem = fmt.Sprint("panic: ", r)
			w.send(message{Op: o})
			panic(r)
		}
	}()
	o.Called = now()
	w.send(message{Op: o})
	granted, err := a.lock(c)
	o.Try = c.try
	if !granted {
		o.Refused, o.GaveUp = now(), err != nil
		if err != nil && !w.mayFail(c, err) {
			o.Problem = fmt.Sprintf("locking (try: %t): %v", c.try, err)
		}
		w.send(message{Op: o})
		return
	}
	a.recordGrant()
	w.send(message{Op: o})
	a.hold(c)
	a.unlock(c)
	w.send(message{Op: o})
}

// mayFail reports whether a locking call may return err.
func (w *worker) mayFail(c choices, err error) bool {
	timedOut := errors.Is(err, context.DeadlineExceeded)
	if usesTLS(w.Backend) {
		return timedOut && c.timeout > 0
	}
	return timedOut || c.try || w.Load.Replicas > 0 && errors.Is(err, warlock.ErrNotDurable)
}

// choices holds the random decisions for one op.
type choices struct {
	try      bool
	read     bool          // if the lock has readers
	timeout  time.Duration // timeout of LockContext, or 0 for none
	hold     time.Duration
	canceled bool // unlock with a canceled context
}

func (l *load) choose(rng *rand.Rand) choices {
	var c choices
	switch x := rng.Float64(); {
	case x < 0.1:
		c.try = true
	case x < 0.35:
		c.timeout = time.Duration(rng.Int64N(int64(300 * time.Millisecond)))
	}
	u := rng.Float64()
	if !l.Even { // half are below 1/8; a third are short enough for a local hand-off
		u = u * u * u
	}
	c.hold = time.Duration(u * float64(l.Hold))
	c.canceled = rng.Float64() < 0.05
	c.read = rng.Float64() < l.Reads
	return c
}
