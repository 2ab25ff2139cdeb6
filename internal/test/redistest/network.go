package redistest

import (
	"math/rand/v2"

	"github.com/redis/go-redis/v9"
)

// A Network returns a client of s. Good, Lossy and Deaf differ in what gets lost.
type Network func(s *Server, change ...func(*redis.Options)) redis.UniversalClient

// Reliable returns a client of s that loses nothing.
func Reliable(s *Server, change ...func(*redis.Options)) redis.UniversalClient {
	return s.Client(change...)
}

// Lossy returns a client of s that loses about one in ten replies to scripts, in a
// fixed sequence. The server runs the script, and the connection breaks before the
// reply. go-redis retries once, without a pause.
func Lossy(s *Server, change ...func(*redis.Options)) redis.UniversalClient {
	line := new(Link)
	line.Break(func(n int) Fault {
		if rand.New(rand.NewPCG(1, uint64(n))).IntN(10) == 0 {
			return Disconnected
		}
		return None
	})
	once := func(o *redis.Options) { o.MinRetryBackoff, o.MaxRetryBackoff, o.MaxRetries = -1, -1, 1 }
	return line.Client(s, append([]func(*redis.Options){once}, change...)...)
}

// NoMessages returns a client of s that can subscribe but receives no messages.
func NoMessages(s *Server, change ...func(*redis.Options)) redis.UniversalClient {
	line := new(Link)
	line.DropMessages(true)
	return line.Client(s, change...)
}
