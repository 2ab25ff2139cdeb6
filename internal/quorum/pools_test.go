package quorum

import (
	"testing"
	"testing/synctest"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A minority with full pools does not keep a request from a majority.
func TestPoolsFull(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		servers := []*redistest.Server{s, redistest.StartInBubble(t), redistest.StartInBubble(t)}
		var clients []redis.UniversalClient
		for _, s := range servers {
			clients = append(clients, s.Client(func(o *redis.Options) {
				o.PoolSize, o.PipelinePoolSize = 1, 1
			}))
		}
		q := newQuorum(clients, true)
		l, err := q.Lock(q.Senders(send.Direct), "k", 0)
		if err != nil {
			t.Fatal(err)
		}
		for i, s := range servers {
			s.Link.Freeze()
			defer s.Link.Thaw()
			for range 2 { // the second pipeline takes the main pool's connection
				pipe := clients[i].Pipeline()
				pipe.Ping(t.Context())
				go pipe.Exec(t.Context())
				synctest.Wait()
			}
			if got, want := l.PoolsFull(), i > 0; got != want {
				t.Errorf("with %d of 3 servers full, PoolsFull = %v, want %v", i+1, got, want)
			}
		}
	})
}
