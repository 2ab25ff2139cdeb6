package send

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// reloadSlots makes a ClusterClient reload its slot map in the background. It does so itself once
// a minute and on a redirect, but a dead or frozen master sends no redirects.
func (d *direct) reloadSlots() {
	if d.cluster != nil && cachedMaster(d.cluster, "") != nil { // otherwise a command is loading it
		d.cluster.ReloadState(context.Background())
	}
}

var canceledCtx = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// cachedMaster returns the master for key, or nil if the slot map is not loaded
// yet. It never blocks and calls no user code.
func cachedMaster(cluster *redis.ClusterClient, key string) *redis.Client {
	server, _ := cluster.MasterForKey(canceledCtx, key) // nil on error
	return server
}

// ServerOf returns the server that probably has key, or nil if unknown. It does not block.
func (d *direct) ServerOf(key string) Server {
	if server := d.serverOf(key); server != nil {
		return server
	}
	return nil
}

// serverOf is ServerOf, but returns the server's client. Commands must not be sent through it.
func (d *direct) serverOf(key string) *redis.Client {
	if d.cluster != nil {
		return cachedMaster(d.cluster, d.asSent(key))
	}
	return d.single
}

// masterOf is like serverOf for a cluster, but waits for the slot map to load.
func (d *direct) masterOf(ctx context.Context, key string) (server *redis.Client, err error) {
	err = d.withTopologyTimeout(ctx, func(ctx context.Context) error {
		return Guard(func() (err error) {
			server, err = d.cluster.MasterForKey(ctx, d.asSent(key))
			return err
		})
	})
	return server, err
}

// Masters returns a new Client for each master, or nil if the client is not known to be
// a ClusterClient.
func (d *direct) Masters(ctx context.Context) (clients []Client, err error) {
	if d.cluster == nil {
		return nil, nil
	}
	masters, err := d.masters(ctx)
	for _, master := range masters {
		clients = append(clients, NewClient(master, new(Naming), nil))
	}
	return clients, err
}

// masters reloads the topology and returns the current masters.
func (d *direct) masters(ctx context.Context) (all []*redis.Client, err error) {
	var mu sync.Mutex
	add := func(_ context.Context, master *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, master)
		return nil
	}
	err = d.withTopologyTimeout(ctx, func(ctx context.Context) error {
		return Guard(func() error { return d.cluster.ForEachMaster(ctx, add) })
	})
	return all, err
}

// isClosedCluster reports whether err hides that the client is closed. A
// ClusterClient closed while a master was down reports that failure forever.
func (d *direct) isClosedCluster(err error) bool {
	return d.cluster != nil && errors.Is(err, redis.ErrClusterTopologyUnhealthy) &&
		errors.Is(d.dialCanceled(), redis.ErrClosed)
}

// topologyTimeout bounds calls on a ClusterClient. They all share one load of
// the slot map, which never finishes if a user callback panics during it.
const topologyTimeout = time.Minute

var errTopologyTimeout = errors.New("the client has been loading the cluster topology for " +
	topologyTimeout.String() + " (if one of its callbacks panicked, create a new client)")

// withTopologyTimeout runs call under ctx, adding topologyTimeout on a cluster.
func (d *direct) withTopologyTimeout(ctx context.Context, call func(context.Context) error) error {
	if d.cluster == nil {
		return call(ctx)
	}
	bounded, cancel := context.WithTimeoutCause(ctx, topologyTimeout, errTopologyTimeout)
	defer cancel()
	err := call(bounded)
	if errors.Is(err, context.DeadlineExceeded) && context.Cause(bounded) == errTopologyTimeout {
		return errTopologyTimeout
	}
	return err
}
