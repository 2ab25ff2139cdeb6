package send

import (
	"maps"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	SoftLimit = softLimit
	MaxBatch  = maxBatch
	MaxDelay  = maxBatchDelay

	MaxLateBatch = maxLateBatch
	GroupDelay   = maxGroupDelay

	// MaxPipelines is how many pipelines ordinary requests get with the default pool.
	MaxPipelines = redis.DefaultPipelinePoolSize - sparePipelines - urgentPipelines
)

func Echo(key string) Command { return echo(key, Once) }

func Clone(c *redis.Client, change func(*redis.Options)) *redis.Client {
	cloned, _ := clone(c, change)
	return cloned
}

var ChangeClone = changeClone

// SetMaxDelay resets p's client with a different maxDelay.
func (p *Pipeline) SetMaxDelay(d time.Duration) {
	p.direct.mu.Lock()
	defer p.direct.mu.Unlock()
	clear(p.direct.nodes)
	p.direct.maxDelay = d
}

// Waiting returns the number of requests waiting in the queues of p's client.
func (p *Pipeline) Waiting() (count int) {
	p.direct.mu.Lock()
	defer p.direct.mu.Unlock()
	for _, n := range p.direct.nodes {
		for _, q := range n.queues {
			count += q.callersLocked()
		}
	}
	return count
}

// Idle reports whether p's client has nothing queued or in flight.
func (p *Pipeline) Idle() bool {
	p.direct.mu.Lock()
	defer p.direct.mu.Unlock()
	for _, n := range p.direct.nodes {
		if n.timer != nil || n.connections != connectionsOf(n.server) {
			return false
		}
	}
	return true
}

// Servers returns the known servers for which p's client has nodes.
func (p *Pipeline) Servers() []*redis.Client {
	p.direct.mu.Lock()
	defer p.direct.mu.Unlock()
	unknown := func(server *redis.Client) bool { return server == nil }
	return slices.DeleteFunc(slices.Collect(maps.Keys(p.direct.nodes)), unknown)
}

// AddNode adds an old node for server, with that many flights.
func (p *Pipeline) AddNode(server *redis.Client, flights int) {
	p.direct.nodes[server] = &node{flights: make([]*flight, flights)}
}

// Direct returns a new Client for client.
func Direct(client Redis) Client { return NewClient(client, new(Naming), nil) }

// NewPipeline returns a Pipeline for a new Client of client.
func NewPipeline(client Redis) *Pipeline { return Direct(client).NewPipeline().(*Pipeline) }
