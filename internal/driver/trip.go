package driver

import (
	"context"
	"slices"

	"github.com/redis/go-redis/v9"
)

// A Trip is the scripts that share a round trip.
type Trip struct {
	Server  Server // nil if it is unknown
	Pool    PoolKind
	Scripts []Script     // only one for the main pool
	Wait    *ReplicaWait // to send after them, or nil
	Hurried bool         // see pause.go
	Watcher Watcher

	space [1]Result // saves an allocation
}

// A Watcher is told when the client has the scripts of a Trip.
type Watcher interface {
	// Begin is called just before that. If it returns false, they are not sent.
	Begin(ctx context.Context) bool

	// End is called with the first result.
	End(first Result)
}

// Run sends t, and returns a result for each script. It is missing for those that need another Trip.
func (a *adapter) Run(ctx context.Context, t *Trip) (results []Result) {
	err := a.repeating(ctx, t, func(ctx context.Context) error {
		if results == nil {
			results = a.attempt(ctx, t, t.Scripts)
		} else {
			a.repeatRejected(ctx, t, results)
		}
		return results[0].Err
	})
	if results == nil { // see readOnlyLimiter
		return FailAll(len(t.Scripts), err)
	}
	for i, r := range results { // err may say more
		if i == 0 || IsStillReadOnly(err) && redis.IsReadOnlyError(r.Err) {
			results[i].Err = err
		}
	}
	return results
}

// repeating runs send, which sends t, as often as a read-only server allows.
func (a *adapter) repeating(ctx context.Context, t *Trip, send func(context.Context) error) error {
	if a.single != nil {
		return a.readOnly.run(ctx, a.single, t, send)
	}
	err := a.withTopologyTimeout(ctx, send)
	if a.isClosedCluster(err) {
		return redis.ErrClosed
	}
	return err
}

// repeatRejected sends the scripts again whose result is READONLY, and replaces those results. The
// others may have run, if the server was promoted in the middle of the batch.
func (a *adapter) repeatRejected(ctx context.Context, t *Trip, results []Result) {
	var rejected []Script
	var places []int
	for i, r := range results {
		if redis.IsReadOnlyError(r.Err) {
			rejected, places = append(rejected, t.Scripts[i]), append(places, i)
		}
	}
	for i, r := range a.attempt(ctx, t, rejected) {
		results[places[i]] = r
	}
}

// attempt sends some scripts of t once.
func (a *adapter) attempt(ctx context.Context, t *Trip, scripts []Script) (results []Result) {
	first := &scripts[0]
	n, ready, err := a.prepare(ctx, t, first)
	if err != nil {
		results = FailAll(len(scripts), NotSent(err))
		if IsServerError(err) && t.Wait == nil { // it may concern only the first key
			clear(results[1:])
		}
		return results
	}
	switch {
	case !ready || !t.Watcher.Begin(ctx):
		return make([]Result, len(scripts))
	case t.Pool == MainPool:
		results = append(t.space[:0], a.process(ctx, first.Key(), first.build(ctx, n)))
	case t.Wait != nil && a.cluster != nil:
		results = a.sendToMaster(ctx, clientOf(t.Server), n, scripts, t.Wait)
	default:
		results = a.exec(ctx, a.client, n, scripts, t.Wait)
	}
	t.Watcher.End(results[0])
	return results
}

// prepare finds out what a client's first scripts need to know. ready is false if t then turns out
// to need another Server or Pool.
func (a *adapter) prepare(
	ctx context.Context, t *Trip, first *Script,
) (n naming, ready bool, err error) {
	if first.checksKeys() || t.Pool == PipelinePool {
		if n, err = a.learnNaming(ctx, first); err != nil {
			return n, false, err
		}
	}
	switch {
	case a.cluster != nil && t.Server == nil:
		_, err = a.masterOf(ctx, first.Key())
		return n, false, err
	case t.Pool == PipelinePool && t.Wait == nil: // with a WAIT, the script refuses
		lacks, err := a.pipelinesLackPrefix(ctx, first.Key(), n)
		return n, !lacks, err
	}
	return n, true, nil
}

// FailAll returns the results of n scripts that have all failed with err.
func FailAll(n int, err error) []Result { return slices.Repeat([]Result{{Err: err}}, n) }
