package sim

import (
	"slices"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// recordShortfalls records which quorum servers lack the lease that o holds.
func (p *process) recordShortfalls(o *checker.Op) {
	if !p.plan.Quorum || o.ID == "" || p.dead.Load() {
		return
	}
	for site, s := range p.serversOf(o.Key) {
		if id, _ := s.redis.Mini.Get(p.keys[o.Key]); id != o.ID {
			p.recorder.Shortfall(checker.Shortfall{ID: o.ID, Key: o.Key, Server: site,
				At: p.now()})
		}
	}
}

// recordLostVotes records the leases of the voter s, which is about to lose its data.
func (s *server) recordLostVotes() {
	if !s.plan.Quorum {
		return
	}
	var lost []checker.LostVote
	for key := range s.keys {
		servers := s.serversOf(key)
		for id, all := range s.leaseServers(key) {
			if i := slices.Index(all, slices.Index(servers, s)); i >= 0 {
				others := slices.Delete(all, i, i+1)
				lost = append(lost, checker.LostVote{ID: id, At: s.world.now(), Others: others})
			}
		}
	}
	s.world.mu.Lock()
	defer s.world.mu.Unlock()
	s.lostVotes = append(s.lostVotes, lost...)
}

// leaseServers returns, by ID, the indexes of the servers that have each lease of key.
func (w *world) leaseServers(key int) map[string][]int {
	servers := make(map[string][]int)
	for i, s := range w.serversOf(key) {
		for id, left := range s.leases(key) {
			if left > 0 { // an expired share stays until the next script removes it
				servers[id] = append(servers[id], i)
			}
		}
	}
	return servers
}
