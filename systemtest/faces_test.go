package systemtest

import (
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// breakConnections closes all connections of all clients but the
// administrator's. A client finds that out when it next uses one, and dials.
func breakConnections(s *redistest.Server) {
	s.Do("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
}
