package send

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	SoftLimit = softLimit
	HardLimit = hardLimit
	MaxBatch  = maxBatch
	MaxDelay  = maxBatchDelay

	GroupDelay = groupDelayFactor * maxBatchDelay

	StartInterval  = startInterval
	SweepTime      = sweepTime
	MinPingTimeout = minPingTimeout
)

func Echo(key string) Command { return echo(key, Once) }

func Clone(c *redis.Client, change func(*redis.Options)) *redis.Client {
	cloned, _ := clone(c, change)
	return cloned
}

var ChangeClone = changeClone

// SetMaxDelay resets p with a different maxDelay.
func (p *Pipeline) SetMaxDelay(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queues, p.maxDelay = make(map[route]*nodeQueue), d
}

// Waiting returns the number of requests waiting in p's queues.
func (p *Pipeline) Waiting() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, q := range p.queues {
		q.mu.Lock()
		n += len(q.waiting)
		q.mu.Unlock()
	}
	return n
}

// Servers returns the servers for which p has queues.
func (p *Pipeline) Servers() (servers []*redis.Client) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for r := range p.queues {
		servers = append(servers, r.server)
	}
	return servers
}

// AddQueue adds a queue for server with busy round trips in flight.
func (p *Pipeline) AddQueue(server *redis.Client, busy int) {
	p.queues[route{server: server}] = &nodeQueue{roundTrips: busy}
}

// Queue returns the queue for a lock, creating it as a first command would.
func (p *Pipeline) Queue(ctx context.Context) Queue {
	q, _ := p.queueFor(ctx, Echo("lock")) // fails only on a cluster
	return Queue{q}
}

type Queue struct{ queue *nodeQueue }

func (q Queue) Idle() bool { return q.queue.idle() }

// Direct returns a new Client for client.
func Direct(client Redis) Client { return NewClient(client, new(Naming), nil) }

// NewPipeline returns a Pipeline for a new Client of client.
func NewPipeline(client Redis) *Pipeline { return Direct(client).NewPipeline().(*Pipeline) }
