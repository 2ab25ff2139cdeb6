package systemtest

import (
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// servers are the servers of a quorum.
type servers []*redistest.Server

// clients returns a client of each server.
func (s servers) clients(change ...func(*redis.Options)) (clients []redis.UniversalClient) {
	for _, server := range s {
		clients = append(clients, server.Client(change...))
	}
	return clients
}

// hasty makes a client give up soon on a frozen server.
func hasty(o *redis.Options) { o.ReadTimeout, o.MaxRetries = 300*time.Millisecond, -1 }
