package contract_test

import (
	"context"
	"errors"
	"maps"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A transientFault is a temporary failure of the server or the client.
type transientFault struct {
	begin  func(r *faultRig) (end func())
	option func(*redis.Options) // client option, or nil
	text   string               // expected in the request's error
	real   bool                 // needs a real server to produce the error
}

// A faultRig has a client that suffers a transientFault. Other clients see only server faults.
type faultRig struct {
	transientFault
	t      *testing.T
	s      *redistest.Server
	link   *redistest.Link
	client *redis.Client
}

func errorReply(text string) transientFault {
	return transientFault{text: text, begin: func(r *faultRig) func() {
		r.link.SetError(text)
		return func() { r.link.SetError("") }
	}}
}

// configFault returns the fault caused by setting the named server option to 1.
func configFault(text, name string) transientFault {
	return transientFault{text: text, real: true, begin: func(r *faultRig) func() {
		r.s.Do("CONFIG", "SET", name, 1)
		return func() { r.s.Do("CONFIG", "SET", name, 0) }
	}}
}

// A breaker is a redis.Limiter that rejects all commands while it is open.
type breaker struct {
	open    atomic.Bool
	refused atomic.Int64
}

func (*breaker) ReportResult(error) {}
func (b *breaker) Allow() error {
	if b.open.Load() {
		b.refused.Add(1)
		return errors.New("the breaker is open")
	}
	return nil
}

// transientFaults lists faults that fail both acquisitions and releases.
var transientFaults = map[string]transientFault{
	"LOADING":     errorReply("LOADING Redis is loading the dataset in memory"),
	"TRYAGAIN":    errorReply("TRYAGAIN Multiple keys request during rehashing of slot"),
	"MASTERDOWN":  errorReply("MASTERDOWN Link with MASTER is down"),
	"CLUSTERDOWN": errorReply("CLUSTERDOWN The cluster is down"),
	"BUSY":        errorReply("BUSY Redis is busy running a script"),
	"maxclients":  errorReply("ERR max number of clients reached"),
	"NOREPLICAS":  {text: "NOREPLICAS", real: true, begin: requireReplica},
	"READONLY":    {text: "READONLY", real: true, begin: becomeReplica},
	"MISCONF":     {text: "MISCONF", real: true, begin: failToSave},
	"connection refused": {begin: func(r *faultRig) func() {
		r.link.Down()
		return r.link.Up
	}},
	"open Limiter": {
		option: func(o *redis.Options) { o.Limiter = new(breaker) },
		begin: func(r *faultRig) func() {
			b := r.client.Options().Limiter.(*breaker)
			b.open.Store(true)
			return func() { b.open.Store(false) }
		},
	},
	"exhausted pool": {
		option: oneConnection(20 * time.Millisecond),
		begin:  func(r *faultRig) func() { return takeConnection(r.t, r.client) },
	},
}

func requireReplica(r *faultRig) (end func()) {
	if strings.HasPrefix(r.s.Info("redis_version"), "6.") {
		r.t.Skip("the scripts of Redis 6 ignore min-replicas-to-write")
	}
	return configFault("", "min-replicas-to-write").begin(r)
}

// becomeReplica makes the server a replica of a master that never responds.
func becomeReplica(r *faultRig) (end func()) {
	master, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = master.Close() })
	r.s.Do("REPLICAOF", "127.0.0.1", master.Addr().(*net.TCPAddr).Port)
	return func() { r.s.Do("REPLICAOF", "NO", "ONE") }
}

// failToSave makes a background save fail, after which the server rejects writes.
func failToSave(r *faultRig) (end func()) {
	dir := r.s.Admin.ConfigGet(r.t.Context(), "dir").Val()["dir"]
	if err := os.Remove(dir); err != nil {
		r.t.Fatal(err)
	}
	r.s.Do("CONFIG", "SET", "save", "3600 1")
	r.s.Do("BGSAVE")
	for r.s.Info("rdb_bgsave_in_progress") != "0" { // spins, because virtual time is stopped
	}
	return func() { r.s.Do("CONFIG", "SET", "stop-writes-on-bgsave-error", "no") }
}

func failToResolve(r *faultRig) (end func()) {
	var resolves atomic.Bool
	dial := r.link.Dialer(r.s.Dial)
	r.client.AddHook(dialing(func(ctx context.Context, network, addr string) (net.Conn, error) {
		if !resolves.Load() {
			return nil, &net.DNSError{Err: "no such host", IsNotFound: true}
		}
		return dial(ctx, network, addr)
	}))
	r.link.HangUp()
	return func() { resolves.Store(true) }
}

func eachTransientFault(
	t *testing.T, faults map[string]transientFault, test func(*testing.T, *faultRig),
) {
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			run := func(t *testing.T, s *redistest.Server) {
				r := &faultRig{transientFault: fault, t: t, s: s, link: new(redistest.Link)}
				r.client = r.link.Client(s, failFast, func(o *redis.Options) {
					if fault.option != nil {
						fault.option(o)
					}
				})
				locktest.LockOnce(t, mutexOf(r.client))
				test(t, r)
				locktest.AssertOnlyFences(t, s)
			}
			if fault.option != nil {
				redistest.AllowPoolWaits(t)
			}
			if fault.real {
				redistest.OnRedis(t, run, "--hz", "500") // notices a failed save quickly
			} else {
				redistest.InBubble(t, run)
			}
		})
	}
}

// TryLock fails. LockContext keeps retrying, for longer than after an unrecognized error reply.
func TestTransientFaultIsRetried(t *testing.T) {
	faults := maps.Clone(transientFaults)
	faults["OOM"] = configFault("OOM", "maxmemory") // releases still work: see TestFullServer
	faults["DNS"] = transientFault{text: "no such host", begin: failToResolve}
	eachTransientFault(t, faults, func(t *testing.T, r *faultRig) {
		m, end := mutexOf(r.client), r.begin(r)
		err := tryLockErr(m.TryLockContext)(t.Context())
		mustMatch(t, err, warlock.ErrUnavailable)
		locktest.Contains(t, err.Error(), r.text, `"invoice:42"`)
		if m.TryLock() {
			t.Fatal("TryLock succeeded")
		}
		scripts := redistest.CountScripts(r.client)
		locked := goCall(t.Context(), m.LockContext)
		time.Sleep(4 * time.Second)
		if n := scripts.Load(); n > 400 {
			t.Errorf("%d requests in 4 s, want a backoff", n)
		}
		end()
		succeedsBy(t, maxPoll, locked)
		locktest.Unlock(t, m)
	})
}

// If the fault outlasts the context, UnlockContext reports it. The Mutex is still unlocked, and
// the next waiter gets the lock as soon as a retry in the background succeeds.
func TestUnlockDuringATransientFault(t *testing.T) {
	eachTransientFault(t, transientFaults, func(t *testing.T, r *faultRig) {
		holder, next := mutexOf(r.client), mutexOf(r.s.Client())
		holder.Lock()
		locked := goCall(t.Context(), next.LockContext)
		waitSubscribed(t, r.s, 1)
		end := r.begin(r)
		ctx := deadlineIn(t, time.Second)
		err := returnsAfter(ctx, t, time.Second+unlockTimeout, holder.UnlockContext)
		mustMatch(t, err, warlock.ErrUnavailable)
		mustNotMatch(t, err, warlock.ErrLeaseLost, warlock.ErrNotHeld)
		locktest.Contains(t, err.Error(), r.text, `"invoice:42"`)
		end()
		succeedsBy(t, maxPoll, locked)
		locktest.Unlock(t, next)
		locktest.LockOnce(t, holder)
	})
}

// A wait canceled during the fault leaves the queue afterwards and delays nobody.
func TestWithdrawalDuringATransientFault(t *testing.T) {
	faults := redistest.Sample(transientFaults, "LOADING", "connection refused")
	eachTransientFault(t, faults, func(t *testing.T, r *faultRig) {
		holder, next := mutexOf(r.s.Client()), mutexOf(r.s.Client())
		holder.Lock()
		ctx, cancel := context.WithCancel(t.Context())
		canceled := goCall(ctx, mutexOf(r.client).LockContext)
		waitSubscribed(t, r.s, 1)
		locked := goCall(t.Context(), next.LockContext)
		waitSubscribed(t, r.s, 2)
		end := r.begin(r)
		cancel()
		mustMatch(t, locktest.WaitWithin(t, cleanupTimeout, canceled, "the wait ends"), context.Canceled)
		time.Sleep(time.Second)
		end()
		time.Sleep(maxPoll)
		locktest.WaitQueued(t, r.s, 1)
		locktest.Unlock(t, holder)
		succeedsBy(t, 0, locked)
		locktest.Unlock(t, next)
	})
}
