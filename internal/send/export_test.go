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
	Linger    = linger

	GatherTimeout = memberLingers * linger
)

// Echo returns a command whose reply is key as the server sees it.
var Echo = echo

// Clone is clone.
var Clone = clone

// SetLinger begins p anew, with another linger.
func (p *Pipeline) SetLinger(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lanes, p.linger = make(map[route]*lane), d
}

// Waiting returns how many requests wait in the lanes of p.
func (p *Pipeline) Waiting() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.lanes {
		l.mu.Lock()
		n += len(l.waiting)
		l.mu.Unlock()
	}
	return n
}

// Lanes returns the servers to which p has lanes.
func (p *Pipeline) Lanes() (servers []*redis.Client) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for r := range p.lanes {
		servers = append(servers, r.server)
	}
	return servers
}

// AddLane adds a lane to server with so many commands under way.
func (p *Pipeline) AddLane(server *redis.Client, busy int) {
	p.lanes[route{server: server}] = &lane{busy: busy}
}

// LaneOf makes the lane for a lock, as its first command would.
func (p *Pipeline) LaneOf(ctx context.Context) Lane {
	l, _ := p.lane(ctx, echo("lock")) // fails only on a cluster
	return Lane{l}
}

// A Lane is a lane as tests use it.
type Lane struct{ lane *lane }

func (l Lane) Idle() bool { return l.lane.idle() }
