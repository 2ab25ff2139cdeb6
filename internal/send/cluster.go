package send

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// A ClusterClient looks up which server has which slot once a minute, and when a server names
// another one. A master that is dead, or frozen, names none. So a Sender asks the client to look
// again when a command was not answered, and when it is under way for longer than silence.
const silence = 500 * time.Millisecond

// watch has a client of a cluster look for the servers again if the command that is sent now is
// not answered. The caller calls ends with the outcome. For other clients it does nothing.
func (d *direct) watch() (ends func(error)) {
	if d.cluster == nil {
		return func(error) {}
	}
	reload := func() {
		if known(d.cluster, "") != nil { // otherwise the command itself looks
			d.cluster.ReloadState(context.Background())
		}
	}
	timer := time.AfterFunc(silence, reload)
	return func(err error) {
		timer.Stop()
		if IsUnanswered(err) && !IsHookFailure(err) && !errors.Is(err, context.Canceled) {
			reload()
		}
	}
}

// ended is a context that has ended.
var ended = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// known returns the server of key, or nil if the client has not looked it up yet.
// It never waits, and calls no function of the user.
func known(cluster *redis.ClusterClient, key string) *redis.Client {
	server, _ := cluster.MasterForKey(ended, key) // nil with an error
	return server
}

// ServerOf returns the client of the server that probably has key, or nil if that is not
// known. It does not wait. Commands must not be sent through the result.
func ServerOf(client redis.UniversalClient, key string) *redis.Client {
	return directOf(client).serverOf(key)
}

func (d *direct) serverOf(key string) *redis.Client {
	if d.cluster != nil {
		return known(d.cluster, d.asSent(key))
	}
	return d.single
}

// masterOf is serverOf for a cluster, and waits for the look-up of the servers.
func (d *direct) masterOf(ctx context.Context, key string) (server *redis.Client, err error) {
	err = d.bounded(ctx, func(ctx context.Context) error {
		return Guard(func() (err error) {
			server, err = d.cluster.MasterForKey(ctx, d.asSent(key))
			return err
		})
	})
	return server, err
}

// Masters returns the clients of all masters of a cluster, or nil if client is not
// known to be a cluster's.
func Masters(ctx context.Context, client redis.UniversalClient) ([]*redis.Client, error) {
	if d := directOf(client); d.cluster != nil {
		return d.masters(ctx)
	}
	return nil, nil
}

// masters looks up anew which masters there are.
func (d *direct) masters(ctx context.Context) (all []*redis.Client, err error) {
	var mu sync.Mutex
	add := func(_ context.Context, master *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, master)
		return nil
	}
	err = d.bounded(ctx, func(ctx context.Context) error {
		return Guard(func() error { return d.cluster.ForEachMaster(ctx, add) })
	})
	return all, err
}

// hidesItsEnd reports whether the client is closed, and err does not say so: a ClusterClient that
// was closed while a master had failed says for ever that the master has failed.
func (d *direct) hidesItsEnd(err error) bool {
	if d.cluster == nil || !errors.Is(err, redis.ErrClusterTopologyUnhealthy) {
		return false
	}
	sub := d.cluster.Subscribe(ended) // to nothing, and without a connection
	defer sub.Close()
	_, err = sub.ReceiveTimeout(ended, time.Second)
	return errors.Is(err, redis.ErrClosed)
}

// All calls of a ClusterClient share one look-up of the servers. The look-up never
// ends if a function that the user gave the client panics in it. A call that waits
// for the look-up then lasts as long as its context: at most lookUp.
const lookUp = time.Minute

var errLookUp = errors.New("the client has been loading the cluster topology for " +
	lookUp.String() + " (if one of its callbacks panicked, create a new client)")

// bounded runs call, which uses the client, and returns its error. The context of call
// ends with ctx. For a client of a cluster it also ends after a minute.
func (d *direct) bounded(ctx context.Context, call func(context.Context) error) error {
	if d.cluster == nil {
		return call(ctx)
	}
	bounded, cancel := context.WithTimeoutCause(ctx, lookUp, errLookUp)
	defer cancel()
	err := call(bounded)
	if errors.Is(err, context.DeadlineExceeded) && context.Cause(bounded) == errLookUp {
		return errLookUp
	}
	return err
}
