package driver

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

// A Server is one of a client's servers. It is comparable. [poolOwner] documents the methods.
type Server interface {
	Pools() Pools
	Dial(ctx context.Context) error
	Drain(ctx context.Context, pool PoolKind) error
	Sweep(timeout time.Duration, count func(int))
}

// A poolOwner implements Server. Scripts are not sent through its client, which lacks the hooks of
// a ClusterClient and the methods of a wrapper.
type poolOwner struct{ client *redis.Client }

// clientOf returns the client of s, which is not nil.
func clientOf(s Server) *redis.Client { return s.(poolOwner).client }

// A PoolKind names one of a server's two pools.
type PoolKind int

// The pools. A pipeline uses the main one while its own is full.
const (
	MainPool PoolKind = iota
	PipelinePool
)

// Other returns the pool that k is not.
func (k PoolKind) Other() PoolKind {
	if k == MainPool {
		return PipelinePool
	}
	return MainPool
}

// Pools is the state of a server's two pools.
type Pools struct{ Main, Pipeline Pool }

// A Pool counts connections.
type Pool struct {
	Size       int // how many may be in use; 0 if there is no such pool
	Open, Idle int
	InUse      int    // by requests that have one, or are getting one
	Discarded  uint32 // by go-redis, so far
}

// Pools returns the state of the pools of s. It does not block.
func (s poolOwner) Pools() Pools {
	stats, o := s.client.PoolStats(), s.client.Options()
	p := Pools{Main: poolOf(stats, poolSize(o))}
	if stats.PipelineStats != nil {
		p.Pipeline = poolOf((*redis.PoolStats)(stats.PipelineStats), pipelinePoolSize(o))
	}
	return p
}

func poolOf(stats *redis.PoolStats, size int) Pool {
	return Pool{
		Size: size, Open: int(stats.TotalConns), Idle: int(stats.IdleConns), InUse: inUse(stats),
		Discarded: stats.StaleConns,
	}
}

// IsFull reports whether the next request would have to wait for a connection of p.
func (p Pool) IsFull() bool { return p.InUse >= p.Size }

// IsExhausted reports whether a command must be pipelined to avoid waiting for a connection.
func (p Pools) IsExhausted() bool { return p.Pipeline.Size > 0 && p.Main.IsFull() }
