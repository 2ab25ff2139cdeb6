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

// usedUp reports whether cmd would wait for a connection if it did not go by a
// pipeline. It does not wait.
func (d *direct) usedUp(cmd redis.Cmder) bool {
	client := d.client
	if cluster, ok := client.(*redis.ClusterClient); ok {
		server := known(cluster, keyOf(cmd))
		if server == nil {
			return false
		}
		client = server
	}
	single, ok := client.(interface{ Options() *redis.Options }) // a type of the user's may embed a *redis.Client
	if !ok {
		return false
	}
	pool, o := client.PoolStats(), single.Options()
	if pool == nil || pool.PipelineStats == nil { // pipelines have no connections of their own
		return false
	}
	size := o.PoolSize
	if o.MaxActiveConns > 0 {
		size = min(size, o.MaxActiveConns)
	}
	return int(pool.TotalConns)-int(pool.IdleConns)+int(pool.PendingRequests) >= size
}

// keyOf returns the first key of cmd, or "" if it has none.
func keyOf(cmd redis.Cmder) string {
	if args := cmd.Args(); len(args) > FirstKey {
		key, _ := args[FirstKey].(string)
		return key
	}
	return ""
}

// sendSpare sends cmd by a pipeline of its own.
func (d *direct) sendSpare(ctx context.Context, cmd redis.Cmder, way Way) error {
	return d.sendBy(ctx, cmd, way, func(ctx context.Context, client redis.UniversalClient, cmd redis.Cmder) {
		defer catch(cmd)
		pipe := client.Pipeline()
		_ = pipe.Process(ctx, cmd) // only notes the command
		Execute(ctx, pipe)
	})
}

// pipelineTo returns a pipeline to server, and a function that ends its use. For
// requests for which no caller waits, it takes a connection that the client has, if
// one is idle: on a busy processor, a new connection takes longer than many leases
// last. If half of them are in use, it does not: the program may take the idle one first.
func pipelineTo(server *redis.Client, batch []*request) (pipe redis.Pipeliner, end func()) {
	pool := server.PoolStats()
	inUse := int(pool.TotalConns) - int(pool.IdleConns)
	if batch[0].later == nil || pool.IdleConns == 0 || inUse >= server.Options().PoolSize/2 ||
		pool.PipelineStats == nil || pool.PipelineStats.IdleConns > 0 {
		return server.Pipeline(), func() {}
	}
	conn := server.Conn()
	return conn.Pipeline(), func() { _ = conn.Close() } // which gives the connection back
}

// FirstRun reports whether client is asked for the first time to run the script of
// that hash. The server may not know the script then. To send its source costs less
// than to be told so.
func FirstRun(client redis.UniversalClient, hash any) bool {
	_, ran := directOf(client).ran.LoadOrStore(hash, true)
	return !ran
}
