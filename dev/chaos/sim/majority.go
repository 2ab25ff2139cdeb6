package sim

import "github.com/warlock-go/warlock/dev/chaos/checker"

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

// recordLostMajorities records the leases that have no majority without the voter s, which is
// about to lose its data.
func (s *server) recordLostMajorities() {
	if !s.plan.Quorum {
		return
	}
	var lost []checker.LostMajority
	for key := range s.keys {
		count := s.countLeases(key)
		for id := range s.leases(key) {
			if count[id]-1 <= s.plan.minority() {
				lost = append(lost, checker.LostMajority{ID: id, At: s.world.now()})
			}
		}
	}
	s.world.mu.Lock()
	defer s.world.mu.Unlock()
	s.lostMajorities = append(s.lostMajorities, lost...)
}

// countLeases returns how many servers have each lease of key, by ID.
func (w *world) countLeases(key int) map[string]int {
	count := make(map[string]int)
	for _, s := range w.serversOf(key) {
		for id := range s.leases(key) {
			count[id]++
		}
	}
	return count
}
