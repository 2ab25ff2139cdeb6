package contract_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/bubble"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In these tests, the master's machine dies silently: requests get no reply, and dials hang.

const (
	dyingHost    = "127.0.0.2" // never dialed for real; a name would cause a DNS lookup
	replicaHost  = "127.0.0.3"
	redisPort    = "6379"
	sentinelPort = "26379"

	failoverTime = 8 * time.Second
	failoverTTL  = 30 * time.Second
)

// A deployment is two machines, each with a Redis server and a Sentinel. The two servers share
// their data, so the replica is never behind.
type deployment struct {
	t        *testing.T
	redis    *redistest.Server
	sentinel *bubble.Redis
	dying    redistest.Link // leads to dyingHost
	promoted atomic.Bool
}

func newDeployment(t *testing.T, s *redistest.Server) *deployment {
	d := &deployment{t: t, redis: s, sentinel: bubble.Start()}
	t.Cleanup(d.sentinel.Close)
	t.Cleanup(d.dying.Down)
	mustMatch(t, d.sentinel.Mini.Server().Register("SENTINEL", d.serveSentinel), nil)
	return d
}

func (d *deployment) serveSentinel(c *server.Peer, _ string, args []string) {
	if args[0] == "get-master-addr-by-name" {
		c.WriteStrings([]string{d.masterHost(), redisPort})
		return
	}
	c.WriteLen(1) // the other Sentinels
	c.WriteStrings([]string{"ip", replicaHost, "port", sentinelPort})
}

func (d *deployment) masterHost() string {
	if d.promoted.Load() {
		return replicaHost
	}
	return dyingHost
}

func (d *deployment) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(addr)
	dial := d.redis.Dial
	if port == sentinelPort {
		dial = d.sentinel.Dial
	}
	if host == dyingHost {
		dial = d.dying.Dialer(dial)
	}
	return dial(ctx, network, addr)
}

// dieBeforeRenewal kills the master at the worst time for a lease that has just begun.
func (d *deployment) dieBeforeRenewal() {
	time.Sleep(failoverTTL/3 - time.Second)
	d.dying.Silence()
	d.dying.LosePackets(time.Hour)
	time.AfterFunc(failoverTime, func() { d.promoted.Store(true) })
}

// cluster returns a ClusterClient. go-redis asks the nodes for the slots in random order.
// This one has the worst luck, and always tries the master that it knows first.
func (d *deployment) cluster(o redis.UniversalOptions) redis.UniversalClient {
	var known atomic.Pointer[redis.Client]
	client := clusterClientOf(d.t, d.redis, func(c *redis.ClusterOptions) {
		c.Dialer = d.dial
		c.DialTimeout, c.DialerRetries = o.DialTimeout, o.DialerRetries
		c.ContextTimeoutEnabled = o.ContextTimeoutEnabled
		c.ClusterSlots = func(ctx context.Context) ([]redis.ClusterSlot, error) {
			if node := known.Load(); node != nil {
				node.Ping(ctx)
			}
			nodes := []redis.ClusterNode{{Addr: net.JoinHostPort(d.masterHost(), redisPort)}}
			return []redis.ClusterSlot{{End: 16383, Nodes: nodes}}, nil
		}
	})
	client.OnNewNode(known.Store)
	return client
}

// failover returns a client that uses the Sentinel on the master's machine.
func (d *deployment) failover(o redis.UniversalOptions) redis.UniversalClient {
	o.MasterName, o.Addrs = "master", []string{net.JoinHostPort(dyingHost, sentinelPort)}
	o.Dialer = d.dial
	o.PoolSize = 1000 // see redistest.AllowPoolWaits
	client := redis.NewFailoverClient(o.Failover())
	d.t.Cleanup(func() { _ = client.Close() })
	// go-redis replaces a Sentinel under a mutex, and waiting for that would stop the clock.
	client.Options().Dialer = oneDialAtATime(client.Options().Dialer)
	return client
}

func oneDialAtATime(dial redistest.DialFunc) redistest.DialFunc {
	turn := make(chan struct{}, 1)
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
			return dial(ctx, network, addr)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// onSilentDeath runs test for each kind of client, just after the master has died. held was
// locked before that. free is unlocked, and has its own client, which has already connected.
func onSilentDeath(
	t *testing.T, o redis.UniversalOptions,
	test func(t *testing.T, held *warlock.Lease, free *warlock.Mutex),
) {
	type connectFunc func(*deployment, redis.UniversalOptions) redis.UniversalClient
	for name, connect := range map[string]connectFunc{
		"Cluster": (*deployment).cluster, "Sentinel": (*deployment).failover,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				d := newDeployment(t, s)
				free := warlock.NewMutex(connect(d, o), "free", failoverTTL, silently)
				locktest.LockOnce(t, free)
				holder := warlock.NewMutex(connect(d, o), "held", failoverTTL, silently)
				held := locktest.Lock(t, holder)
				d.dieBeforeRenewal()
				test(t, held, free)
			})
		})
	}
}

// The options that operations.md recommends keep the lease, and Lock soon returns.
func TestSilentMasterWithShortDials(t *testing.T) {
	test := func(t *testing.T, held *warlock.Lease, free *warlock.Mutex) {
		locktest.Begin(t, free.LockContext).SucceedsAfter(failoverTime, failoverTime+3*time.Second)
		time.Sleep(failoverTTL)
		mustMatch(t, context.Cause(held.Context()), nil)
	}
	o := redis.UniversalOptions{DialTimeout: time.Second, DialerRetries: 1}
	onSilentDeath(t, o, test)
	o.ContextTimeoutEnabled = true
	t.Run("ContextTimeoutEnabled", func(t *testing.T) { onSilentDeath(t, o, test) })
}

// go-redis's default of five dials of 5 s is the reason for that recommendation.
func TestSilentMasterWithDefaultDials(t *testing.T) {
	test := func(t *testing.T, held *warlock.Lease, free *warlock.Mutex) {
		lock := locktest.Begin(t, free.LockContext)
		time.Sleep(25 * time.Second)
		lock.Blocked()
		mustMatch(t, context.Cause(held.Context()), warlock.ErrLeaseLost)
	}
	onSilentDeath(t, redis.UniversalOptions{}, test)
}
