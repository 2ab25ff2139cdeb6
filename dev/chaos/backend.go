package main

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Backend kinds.
const (
	single     = "single"             // one server
	appendOnly = "single, appendonly" // one server whose writes survive a restart
	clocked    = "single, clock"      // one server whose clock can be set
	pair       = "pair, one address"  // a master and its replica behind one address
	sentinel   = "Sentinel"           // a master, two replicas, three Sentinels
	cluster    = "Cluster"            // three masters with a replica each

	tlsSingle  = "single, TLS"  // one server with TLS and an idle timeout
	tlsCluster = "Cluster, TLS" // two such masters

	quorum3 = "quorum of 3" // independent servers with settable clocks;
	quorum5 = "quorum of 5" // a majority grants a lock
)

const masterName = "chaos"

// A backend is the servers that store the locks, and their Sentinels.
type backend struct {
	kind      string
	servers   []*redistest.Server
	sentinels []*redistest.Server
	address   *address // where the clients of a pair connect; nil for other kinds

	tlsServers []redistest.TLSServer // the same as servers, or nil without TLS
	ca, cert   *redistest.Cert       // servers and clients present cert
}

func newBackend(t *testbed, kind string) *backend {
	b := &backend{kind: kind}
	switch kind {
	case appendOnly:
		keep := []string{"--appendonly", "yes", "--appendfsync", "always"}
		b.servers = append(b.servers, redistest.Start(t, keep...))
	case clocked:
		b.servers = append(b.servers, redistest.StartWithClock(t))
	case pair:
		b.startPair(t)
	case sentinel:
		b.startSentinels(t)
	case cluster:
		b.startCluster(t)
	case tlsSingle, tlsCluster:
		b.startTLS(t)
	case quorum3, quorum5:
		for range quorumSize(kind) {
			b.servers = append(b.servers, redistest.StartWithClock(t))
		}
	default:
		b.servers = append(b.servers, redistest.Start(t))
	}
	return b
}

// quorumSize returns the number of servers in a quorum backend, or 0 for other kinds.
func quorumSize(kind string) int { return map[string]int{quorum3: 3, quorum5: 5}[kind] }

// startPair starts a master, a replica, and an address that points to the master.
func (b *backend) startPair(t *testbed) {
	// Make replication pings rare: they advance the offset like a write, even
	// while writes are paused.
	quiet := []string{
		"--repl-ping-replica-period", "3600", "--repl-timeout", "7200",
		"--repl-diskless-sync-delay", "0",
	}
	master := redistest.Start(t, quiet...)
	replica := redistest.Start(t, append(replicaOf(master), quiet...)...)
	b.servers = []*redistest.Server{master, replica}
	redistest.Eventually(t, b.replicated, "the replica is in sync")
	b.address = newAddress(t, master)
}

// startSentinels starts a master, two replicas and three Sentinels with a quorum of two.
func (b *backend) startSentinels(t *testbed) {
	master := redistest.Start(t)
	b.servers = []*redistest.Server{master}
	for range 2 {
		b.servers = append(b.servers, redistest.Start(t, replicaOf(master)...))
	}
	redistest.Eventually(t, b.replicated, "the replicas are in sync")
	for range 3 {
		s := master.StartSentinel(masterName)
		s.Admin = s.Client()
		for option, value := range map[string]any{
			"quorum": 2, "down-after-milliseconds": 500, "failover-timeout": 3000,
			"parallel-syncs": 2,
		} {
			s.Do("SENTINEL", "SET", masterName, option, value)
		}
		b.sentinels = append(b.sentinels, s)
	}
	redistest.Eventually(t, b.sentinelsReady, "the Sentinels know each other and the replicas")
}

// startCluster starts three masters with a replica each.
func (b *backend) startCluster(t *testbed) {
	for range 6 {
		b.servers = append(b.servers, redistest.StartNode(t,
			"--cluster-node-timeout", "1000", "--repl-diskless-sync-delay", "0"))
	}
	masters, replicas := b.servers[:3], b.servers[3:]
	const slots = 16384
	for i, s := range masters {
		s.Do("CLUSTER", "ADDSLOTSRANGE", i*slots/3, (i+1)*slots/3-1)
		s.Do("CLUSTER", "SET-CONFIG-EPOCH", i+1)
	}
	for _, s := range b.servers[1:] {
		redistest.Meet(t, b.servers[0], s)
	}
	for i, s := range replicas {
		id := fmt.Sprint(masters[i].Do("CLUSTER", "MYID"))
		redistest.Eventually(t, func() bool {
			return s.Admin.ClusterReplicate(context.Background(), id).Err() == nil
		}, "the replica knows its master")
	}
	redistest.Eventually(t, b.clusterHealthy, "the cluster is up, with its replicas")
}

// clusterHealthy reports whether the cluster works and each master has its
// replica.
func (b *backend) clusterHealthy() bool {
	broken := func(s *redistest.Server) bool { return !redistest.ClusterOK(s) }
	return b.replicated() && !slices.ContainsFunc(b.servers, broken)
}

// replicated reports whether there are as many replicas as expected, all in sync.
func (b *backend) replicated() bool {
	replicas := 0
	for _, s := range b.servers {
		info, err := s.Admin.Info(context.Background(), "replication").Result()
		switch {
		case err != nil:
			return false
		case strings.Contains(info, "role:master"):
		case !strings.Contains(info, "master_link_status:up"):
			return false
		default:
			replicas++
		}
	}
	return replicas == len(b.servers)-b.masterCount()
}

// masterCount returns how many masters there should be.
func (b *backend) masterCount() int {
	switch b.kind {
	case cluster:
		return len(b.servers) / 2
	case quorum3, quorum5:
		return len(b.servers)
	}
	return 1
}

// masters returns the servers whose role is master.
func (b *backend) masters() []*redistest.Server {
	return slices.DeleteFunc(slices.Clone(b.servers), func(s *redistest.Server) bool {
		role, err := s.Admin.Do(context.Background(), "ROLE").Slice()
		return err != nil || role[0] != "master"
	})
}

// sentinelsReady reports whether every Sentinel knows its peers, the master and
// the replicas, and no failover is in progress.
func (b *backend) sentinelsReady() bool {
	for _, s := range b.sentinels {
		reply, err := s.Admin.Do(context.Background(), "SENTINEL", "MASTER", masterName).Result()
		master, ok := reply.(map[any]any)
		ready := err == nil && ok && master["flags"] == "master" &&
			master["num-slaves"] == fmt.Sprint(len(b.servers)-1) &&
			master["num-other-sentinels"] == fmt.Sprint(len(b.sentinels)-1)
		if !ready {
			return false
		}
	}
	return true
}

// sentinelsSwitchedFrom reports whether every Sentinel has replaced old as its master.
func (b *backend) sentinelsSwitchedFrom(old *redistest.Server) bool {
	for _, s := range b.sentinels {
		reply, err := s.Admin.Do(context.Background(), "SENTINEL", "MASTER", masterName).Result()
		master, ok := reply.(map[any]any)
		if err != nil || !ok || master["port"] == hostPort(old)[1] {
			return false
		}
	}
	return true
}

// master returns the master that serves a key.
func (b *backend) master(t *testbed, key string) *redistest.Server {
	var found *redistest.Server
	redistest.Eventually(t, func() bool {
		for _, s := range b.masters() {
			if s.Admin.Exists(context.Background(), key).Err() == nil { // other masters reply MOVED
				found = s
				return true
			}
		}
		return false
	}, "there is a master for %s", key)
	return found
}

// addrs returns the addresses that clients are configured with.
func (b *backend) addrs() (addrs []string) {
	known := b.servers
	switch b.kind {
	case pair:
		return []string{b.address.String()}
	case tlsSingle, tlsCluster:
		return []string{b.tlsServers[0].TLSAddr}
	case sentinel:
		known = b.sentinels
	}
	for _, s := range known {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}

// dialable returns all addresses that a client may dial through a proxy.
func (b *backend) dialable() (addrs []string) {
	if usesTLS(b.kind) {
		return nil // its clients keep go-redis's dialer
	}
	if b.kind == pair {
		return b.addrs()
	}
	for _, s := range slices.Concat(b.servers, b.sentinels) {
		addrs = append(addrs, s.Addr)
	}
	return addrs
}

// replicaOf returns the arguments that make a server a replica of master.
func replicaOf(master *redistest.Server) []string {
	return append([]string{"--replicaof"}, hostPort(master)...)
}

// hostPort returns the host and the port of a server.
func hostPort(s *redistest.Server) []string {
	host, port, err := net.SplitHostPort(s.Addr)
	if err != nil {
		panic(err) // unreachable: JoinHostPort built the address
	}
	return []string{host, port}
}
