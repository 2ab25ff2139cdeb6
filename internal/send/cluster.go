package send

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// A ClusterClient looks up which server has which slot once a minute, and when a server names
// another one. A master that is dead, or frozen, names none. So a Sender asks the client to look
// again when a command was not answered, and when it is under way for longer than silence.
const silence = 500 * time.Millisecond

// watch has a client of a cluster look for the servers again if the command that is sent now is
// not answered. The caller calls ends with the outcome. For other clients it does nothing.
func watch(client redis.UniversalClient) (ends func(error)) {
	cluster, ok := client.(*redis.ClusterClient)
	if !ok {
		return func(error) {}
	}
	reload := func() {
		if known(cluster, "") != nil { // otherwise the command itself looks
			cluster.ReloadState(context.Background())
		}
	}
	timer := time.AfterFunc(silence, reload)
	return func(err error) {
		timer.Stop()
		if Lost(err) && !Broke(err) && !errors.Is(err, context.Canceled) {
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

// ServerOf returns the client of the server that has key, or nil if that is not known.
// It does not wait.
func ServerOf(client redis.UniversalClient, key string) *redis.Client {
	if cluster, ok := client.(*redis.ClusterClient); ok {
		return known(cluster, key)
	}
	server, _ := client.(*redis.Client)
	return server
}

// hidesItsEnd reports whether client is closed, and err does not say so: a ClusterClient that
// was closed while a master had failed says for ever that the master has failed.
func hidesItsEnd(client redis.UniversalClient, err error) bool {
	cluster, ok := client.(*redis.ClusterClient)
	if !ok || !errors.Is(err, redis.ErrClusterTopologyUnhealthy) {
		return false
	}
	sub := cluster.Subscribe(ended) // to nothing, and without a connection
	defer sub.Close()
	_, err = sub.ReceiveTimeout(ended, time.Second)
	return errors.Is(err, redis.ErrClosed)
}

// All calls of a ClusterClient share one look-up of the servers. The look-up never
// ends if a function that the user gave the client panics in it. A call that waits
// for the look-up then lasts as long as its context: at most lookUp.
const lookUp = time.Minute

var errLookUp = errors.New("the client has looked for the servers of the cluster for " +
	lookUp.String() + " (if a function that it calls has panicked, make a new client)")

// Bounded runs call, which uses client, and returns its error. The context of call
// ends with ctx. For a client of a cluster it also ends after a minute.
func Bounded(
	ctx context.Context, client redis.UniversalClient, call func(context.Context) error,
) error {
	if _, ok := client.(*redis.ClusterClient); !ok {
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
