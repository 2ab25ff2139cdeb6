package send

import "github.com/redis/go-redis/v9"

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

// forRenewals returns what carries a batch for which no caller waits, and a function that
// ends its use. It takes an idle connection of a plain client if pipelines have none: on a
// busy processor, a new connection takes longer than many leases last. If half of them are
// in use, it does not: the program may take the idle one first.
func (d *direct) forRenewals() (via pipeliner, end func()) {
	c, ok := d.client.(*redis.Client) // a Conn of any other client would skip its hooks
	if !ok {
		return d.client, func() {}
	}
	pool := c.PoolStats()
	inUse := int(pool.TotalConns) - int(pool.IdleConns)
	if pool.IdleConns == 0 || inUse >= c.Options().PoolSize/2 ||
		pool.PipelineStats == nil || pool.PipelineStats.IdleConns > 0 {
		return c, func() {}
	}
	conn := c.Conn()
	return conn, func() { _ = conn.Close() } // which gives the connection back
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
