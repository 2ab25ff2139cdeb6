package redistest

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"
)

// NodeArgs start a server in a bubble as a cluster node.
var NodeArgs = []string{"--cluster-enabled", "yes"}

// ServeAllSlots turns a server started with NodeArgs into a one-node cluster.
func (s *Server) ServeAllSlots() {
	s.AddSlots(0, 0)
	time.Sleep(3 * time.Second) // a new master refuses writes for 2 s
	s.AddSlots(1, 16383)
}

// Cluster joins two nodes into a cluster, each with half of the slots.
func Cluster(tb TB, a, b *Server) {
	tb.Helper()
	a.AddSlots(0, 8191)
	b.AddSlots(8192, 16383)
	Meet(tb, a, b)
	Eventually(tb, func() bool { return ClusterOK(a) && ClusterOK(b) }, "the cluster is up")
}

// AddSlots assigns slots first to last to a node. It avoids ADDSLOTSRANGE,
// which Redis 6.2 lacks.
func (s *Server) AddSlots(first, last int) {
	s.tb.Helper()
	if err := s.Admin.ClusterAddSlotsRange(context.Background(), first, last).Err(); err != nil {
		s.tb.Fatal(err)
	}
}

// Meet introduces b to a, and waits until a lists it.
//
// It begins a handshake only if the last has failed. A second one replaces the nodes' connection,
// and Valkey 9 connects again only after a tenth of the node timeout.
func Meet(tb TB, a, b *Server) {
	tb.Helper()
	host, port := hostPort(tb, b)
	id := b.nodeID()
	Eventually(tb, func() bool {
		nodes := a.nodes()
		met := strings.Contains(nodes, id)
		if !met && !strings.Contains(nodes, "handshake") {
			a.Do("CLUSTER", "MEET", host, port)
		}
		return met
	}, "the nodes have met")
}

// ClusterOK reports whether s considers all slots served.
func ClusterOK(s *Server) bool {
	info, err := s.Admin.ClusterInfo(context.Background()).Result()
	return err == nil && strings.Contains(info, "cluster_state:ok")
}

// MoveSlot migrates key's slot and all its keys between two nodes. It calls
// during after the keys have moved but before the slot is reassigned.
func MoveSlot(tb TB, from, to *Server, key string, during func()) {
	tb.Helper()
	slot := from.Do("CLUSTER", "KEYSLOT", key)
	awaitEpochs(tb, from, to)
	BeginMigration(tb, from, to, key)
	const maxKeys = 10000
	if keys := from.Do("CLUSTER", "GETKEYSINSLOT", slot, maxKeys).([]any); len(keys) > 0 {
		MoveKeys(tb, from, to, keys...)
	}
	during()
	for _, s := range []*Server{to, from} {
		s.Do("CLUSTER", "SETSLOT", slot, "NODE", to.nodeID())
	}
}

// awaitEpochs waits until the next owner of a slot will get the highest epoch. Otherwise a late
// message from the old owner takes the slot back, and the nodes redirect to each other.
func awaitEpochs(tb TB, a, b *Server) {
	tb.Helper()
	Eventually(tb, func() bool {
		return a.epoch("current") == b.epoch("current") && a.epoch("my") != b.epoch("my")
	}, "the nodes agree on their epochs")
}

// FailOver has a new node replicate master and take its place, in a cluster of master and other.
// It holds no election, which could time out.
func FailOver(tb TB, master, other, node *Server) {
	tb.Helper()
	awaitEpochs(tb, master, other)
	Meet(tb, node, master)
	Eventually(tb, func() bool { // by gossip, which a second Meet could cross
		return strings.Contains(other.nodes(), node.nodeID()) &&
			strings.Contains(node.nodes(), other.nodeID())
	}, "all nodes know each other")
	master.Do("CONFIG", "SET", "repl-diskless-sync-delay", 0)
	node.Do("CLUSTER", "REPLICATE", master.nodeID())
	master.AwaitReplicas(1)
	Eventually(tb, func() bool {
		current := node.epoch("current")
		return ClusterOK(node) && current == master.epoch("current") && current == other.epoch("current")
	}, "the replica knows the cluster")
	node.Do("CLUSTER", "FAILOVER", "TAKEOVER")
	Eventually(tb, func() bool { return master.Info("role") == "slave" }, "the master is demoted")
	awaitBus(tb, node, master)
	awaitBus(tb, node, other)
}

// awaitBus waits until messages that are published on one node reach another.
func awaitBus(tb TB, from, to *Server) {
	tb.Helper()
	const channel = "redistest:bus"
	sub := to.Admin.Subscribe(context.Background(), channel)
	defer sub.Close()
	messages := sub.Channel()
	Eventually(tb, func() bool {
		from.Do("PUBLISH", channel, "")
		return len(messages) > 0
	}, "the nodes forward messages")
}

// BeginMigration starts migrating key's slot, without moving any keys.
func BeginMigration(tb TB, from, to *Server, key string) {
	tb.Helper()
	slot := from.Do("CLUSTER", "KEYSLOT", key)
	to.Do("CLUSTER", "SETSLOT", slot, "IMPORTING", from.nodeID())
	from.Do("CLUSTER", "SETSLOT", slot, "MIGRATING", to.nodeID())
}

// MoveKeys migrates keys after BeginMigration.
func MoveKeys(tb TB, from, to *Server, keys ...any) {
	tb.Helper()
	host, port := hostPort(tb, to)
	migrate := []any{"MIGRATE", host, port, "", 0, HangTimeout.Milliseconds(), "KEYS"}
	from.Do(append(migrate, keys...)...)
}

// epoch returns the node's own epoch ("my") or the highest it knows ("current").
func (s *Server) epoch(which string) string {
	s.tb.Helper()
	_, rest, _ := strings.Cut(fmt.Sprint(s.Do("CLUSTER", "INFO")), "cluster_"+which+"_epoch:")
	return strings.Fields(rest)[0]
}

// nodes returns the node's list of the cluster's nodes.
func (s *Server) nodes() string {
	s.tb.Helper()
	return fmt.Sprint(s.Do("CLUSTER", "NODES"))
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
