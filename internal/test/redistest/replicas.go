package redistest

import (
	"context"
	"fmt"
)

// StartReplicated starts a real master with args, and n replicas. It returns
// once all of them acknowledge writes.
func StartReplicated(tb TB, n int, args ...string) (master *Server, replicas []*Server) {
	tb.Helper()
	master = Start(tb, append([]string{"--repl-diskless-sync-delay", "0"}, args...)...)
	host, port := hostPort(tb, master)
	for range n {
		replicas = append(replicas, Start(tb, "--replicaof", host, port))
	}
	master.AwaitReplicas(n)
	return master, replicas
}

// AwaitReplicas waits until n replicas acknowledge writes to s, which may be a
// cluster master.
func (s *Server) AwaitReplicas(n int) {
	s.tb.Helper()
	// A master does not count writes made before its first replica connects, so a
	// WAIT for one succeeds even though later writes may not replicate for a second.
	Eventually(s.tb, func() bool { return s.Do("WAIT", n, 100) == int64(n) },
		"%d replicas are connected", n)
	ctx, key := context.Background(), s.ownKey()
	Eventually(s.tb, func() bool {
		pipe := s.Admin.Pipeline() // keeps the commands on one connection
		pipe.Set(ctx, key, 1, 0)
		pipe.Del(ctx, key)
		acknowledged := pipe.Do(ctx, "WAIT", n, 100)
		if _, err := pipe.Exec(ctx); err != nil {
			s.tb.Fatal(err)
		}
		return acknowledged.Val() == int64(n)
	}, "%d replicas acknowledge writes", n)
}

// ownKey returns an unused key whose slot s serves.
func (s *Server) ownKey() string {
	s.tb.Helper()
	var key string
	n := 0
	Eventually(s.tb, func() bool {
		n++
		key = fmt.Sprint("redistest:probe:", n)
		return s.Admin.Exists(context.Background(), key).Err() == nil
	}, "the server serves a slot")
	return key
}
