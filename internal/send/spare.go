package send

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// A program may use up the connections of its client, with goroutines that wait
// for work by BLPOP or with many slow commands. A command of a lock would then
// wait for a connection for up to PoolTimeout, and the lease would run out though
// Redis is well. go-redis has other connections for pipelines. So commands go by
// pipelines while the connections are used up: a command by itself, and several
// together, so that few of these connections are enough.

// usedUp reports whether a command for key would wait for a connection if it did not
// go by a pipeline. It does not wait.
func (d *direct) usedUp(key string) bool {
	server := d.serverOf(key)
	if server == nil {
		return false
	}
	pool, o := server.PoolStats(), server.Options()
	if pool.PipelineStats == nil { // pipelines have no connections of their own
		return false
	}
	size := o.PoolSize
	if o.MaxActiveConns > 0 {
		size = min(size, o.MaxActiveConns)
	}
	return int(pool.TotalConns)-int(pool.IdleConns)+int(pool.PendingRequests) >= size
}

// mustDial reports whether a pipeline to server needs a new connection, while a single
// command would find an idle one. With half of the pool in use it reports false: the
// program may take the idle one first.
func mustDial(server *redis.Client) bool {
	if server == nil {
		return false
	}
	pool := server.PoolStats()
	inUse := int(pool.TotalConns) - int(pool.IdleConns)
	return pool.IdleConns > 0 && inUse < server.Options().PoolSize/2 &&
		pool.PipelineStats != nil && pool.PipelineStats.IdleConns == 0
}

// processWhileDialing sends renewals one by one until pipelines have a connection.
// On a busy processor, a new connection takes longer than many leases last.
func (d *direct) processWhileDialing(ctx context.Context, commands []Command) []Result {
	connected := make(chan struct{})
	if len(commands) > 1 {
		go func() {
			defer close(connected)
			exec(context.WithoutCancel(ctx), d.client, []Command{echo(commands[0].key())}, nil)
		}()
	}
	return d.processEach(ctx, commands, connected)
}

// FirstRun reports whether client is asked for the first time to run the script of
// that hash. The server may not know the script then. To send its source costs less
// than to be told so.
func FirstRun(client redis.UniversalClient, hash any) bool {
	return directOf(client).firstRun(hash)
}

func (d *direct) firstRun(hash any) bool {
	_, ran := d.ran.LoadOrStore(hash, true)
	return !ran
}
