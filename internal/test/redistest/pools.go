package redistest

import (
	"context"
	"sync"

	"github.com/redis/go-redis/v9"
)

// FillPools gives client at least that many connections in its main pool, and in its pool for
// pipelines. The client must be idle.
func FillPools(tb TB, client *redis.Client, main, pipelines int) {
	tb.Helper()
	ctx := context.Background()
	for range main {
		conn := client.Conn()
		defer conn.Close()
		if err := conn.Ping(ctx).Err(); err != nil {
			tb.Fatal(err)
		}
	}
	var holding, pings sync.WaitGroup
	holding.Add(pipelines)
	for range pipelines {
		pings.Go(func() {
			pipe := client.Pipeline()
			pipe.Do(ctx, "ping", barrier{group: &holding, once: new(sync.Once)})
			_, _ = pipe.Exec(ctx) // the pool is checked below
		})
	}
	pings.Wait()
	if s := client.PoolStats().PipelineStats; pipelines > 0 && int(s.TotalConns) < pipelines {
		tb.Fatalf("the pool for pipelines has %d connections, want %d", s.TotalConns, pipelines)
	}
}

// A barrier is an argument that keeps its connection until all of its group have one.
type barrier struct {
	group *sync.WaitGroup
	once  *sync.Once
}

func (b barrier) MarshalBinary() ([]byte, error) {
	b.once.Do(b.group.Done)
	b.group.Wait()
	return nil, nil
}
