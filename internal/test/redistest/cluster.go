package redistest

import (
	"context"
	"fmt"
	"net"
	"strings"
)

// Cluster makes two nodes a cluster, each with half of the slots.
func Cluster(tb TB, a, b *Server) {
	tb.Helper()
	a.AddSlots(0, 8191)
	b.AddSlots(8192, 16383)
	Meet(tb, a, b)
	Eventually(tb, func() bool { return ClusterOK(a) && ClusterOK(b) }, "the cluster is up")
}

// AddSlots assigns the slots from first to last to a node. Redis 6.2 has no ADDSLOTSRANGE.
func (s *Server) AddSlots(first, last int) {
	s.tb.Helper()
	if err := s.Admin.ClusterAddSlotsRange(context.Background(), first, last).Err(); err != nil {
		s.tb.Fatal(err)
	}
}

// Meet lets two nodes know each other.
func Meet(tb TB, a, b *Server) {
	tb.Helper()
	host, port := hostPort(tb, b)
	id := b.nodeID()
	Eventually(tb, func() bool {
		a.Do("CLUSTER", "MEET", host, port) // again, since a handshake may fail
		return strings.Contains(fmt.Sprint(a.Do("CLUSTER", "NODES")), id)
	}, "the nodes have met")
}

// ClusterOK reports whether, as s sees it, the cluster serves all slots.
func ClusterOK(s *Server) bool {
	info, err := s.Admin.ClusterInfo(context.Background()).Result()
	return err == nil && strings.Contains(info, "cluster_state:ok")
}

// MoveSlot moves the slot of key, with all that is in it, from one node to the
// other, and runs during when the keys have moved and the slot has not.
func MoveSlot(tb TB, from, to *Server, key string, during func()) {
	tb.Helper()
	slot := from.Do("CLUSTER", "KEYSLOT", key)
	// The new owner must get the higher epoch. Else a late message of the old one takes
	// the slot back, and each node names the other.
	Eventually(tb, func() bool {
		return from.epoch("current") == to.epoch("current") && from.epoch("my") != to.epoch("my")
	}, "the nodes agree on their epochs")
	OpenSlot(tb, from, to, key)
	const most = 10000 // keys
	if keys := from.Do("CLUSTER", "GETKEYSINSLOT", slot, most).([]any); len(keys) > 0 {
		MoveKeys(tb, from, to, keys...)
	}
	during()
	for _, s := range []*Server{to, from} {
		s.Do("CLUSTER", "SETSLOT", slot, "NODE", to.nodeID())
	}
}

// OpenSlot begins to move the slot of key from one node to the other, and moves none of its keys.
func OpenSlot(tb TB, from, to *Server, key string) {
	tb.Helper()
	slot := from.Do("CLUSTER", "KEYSLOT", key)
	to.Do("CLUSTER", "SETSLOT", slot, "IMPORTING", from.nodeID())
	from.Do("CLUSTER", "SETSLOT", slot, "MIGRATING", to.nodeID())
}

// MoveKeys moves keys of a slot that is open.
func MoveKeys(tb TB, from, to *Server, keys ...any) {
	tb.Helper()
	host, port := hostPort(tb, to)
	from.Do(append([]any{"MIGRATE", host, port, "", 0, HangTimeout.Milliseconds(), "KEYS"}, keys...)...)
}

// epoch returns the node's own epoch, "my", or the highest that it knows, "current".
func (s *Server) epoch(which string) string {
	s.tb.Helper()
	_, rest, _ := strings.Cut(fmt.Sprint(s.Do("CLUSTER", "INFO")), "cluster_"+which+"_epoch:")
	return strings.Fields(rest)[0]
}

func (s *Server) nodeID() string {
	s.tb.Helper()
	return fmt.Sprint(s.Do("CLUSTER", "MYID"))
}

func hostPort(tb TB, s *Server) (host, port string) {
	tb.Helper()
	host, port, err := net.SplitHostPort(s.Addr)
	if err != nil {
		tb.Fatal(err)
	}
	return host, port
}
