package redistest

import (
	"math/rand/v2"

	"github.com/redis/go-redis/v9"
)

// A Network returns a client for s. See Reliable, Lossy and NoMessages.
type Network func(s *Server, change ...func(*redis.Options)) redis.UniversalClient

// Reliable returns a client without injected faults.
func Reliable(s *Server, change ...func(*redis.Options)) redis.UniversalClient {
	return s.Client(change...)
}

// Lossy returns a client that loses about one in ten script replies, in a fixed
// sequence: the script runs, and the connection closes before the reply.
// go-redis retries once, without backoff.
func Lossy(s *Server, change ...func(*redis.Options)) redis.UniversalClient {
	link := new(Link)
	link.InjectFaults(func(n int) Fault {
		if rand.New(rand.NewPCG(1, uint64(n))).IntN(10) == 0 {
			return Disconnected
		}
		return NoFault
	})
	once := func(o *redis.Options) {
		o.MinRetryBackoff, o.MaxRetryBackoff, o.MaxRetries = -1, -1, 1
	}
	return link.Client(s, append([]func(*redis.Options){once}, change...)...)
}

// NoMessages returns a client that can subscribe but receives no messages.
func NoMessages(s *Server, change ...func(*redis.Options)) redis.UniversalClient {
	link := new(Link)
	link.DropMessages(true)
	return link.Client(s, change...)
}
