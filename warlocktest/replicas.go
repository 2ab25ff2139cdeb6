package warlocktest

import (
	"strconv"

	"github.com/alicebob/miniredis/v2/server"

	"github.com/warlock-go/warlock/internal/bubble"
)

// startServer starts a server whose WAIT reports that all the requested replicas
// have acknowledged. By default, miniredis reports none.
func startServer() *bubble.Redis {
	s := bubble.Start()
	s.Mini.Server().SetPreHook(func(c *server.Peer, cmd string, args ...string) bool {
		if cmd != "WAIT" || len(args) == 0 {
			return false
		}
		replicas, err := strconv.Atoi(args[0])
		if err != nil {
			return false
		}
		c.WriteInt(replicas)
		return true
	})
	return s
}
