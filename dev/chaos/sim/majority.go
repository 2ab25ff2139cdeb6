package sim

import (
	"regexp"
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

// handOff matches a notification with an ID, a positive round and a token.
var handOff = regexp.MustCompile(`(?m)^(\S+) [1-9]\d* \d+`)

// recordMissedHandOffs records the hand-offs in a frame that the link discards.
func (l *link) recordMissedHandOffs(p []byte) {
	if !l.plan.Quorum || !isPush(p) {
		return
	}
	l.world.mu.Lock()
	defer l.world.mu.Unlock()
	for _, match := range handOff.FindAllSubmatch(p, -1) {
		missed := checker.MissedHandOff{ID: string(match[1]), Server: l.site, At: l.now()}
		l.world.missed = append(l.world.missed, missed)
	}
}

// recordLostVotes records the leases of the voter s, which is about to lose its data.
func (s *server) recordLostVotes() {
	if !s.plan.Quorum {
		return
	}
	var lost []checker.LostVote
	for key := range s.keys {
		self := slices.Index(s.serversOf(key), s)
		for id, servers := range s.leaseServers(key) {
			if _, has := servers[self]; has {
				delete(servers, self)
				lost = append(lost, checker.LostVote{ID: id, At: s.world.now(), Others: servers})
			}
		}
	}
	s.world.mu.Lock()
	defer s.world.mu.Unlock()
	s.lostVotes = append(s.lostVotes, lost...)
}

// leaseServers returns when each lease of key expires, by ID and by the index of the server.
func (w *world) leaseServers(key int) map[string]map[int]checker.Instant {
	servers := make(map[string]map[int]checker.Instant)
	for i, s := range w.serversOf(key) {
		for id, left := range s.leases(key) {
			if left <= 0 { // an expired share stays until the next script removes it
				continue
			}
			if servers[id] == nil {
				servers[id] = make(map[int]checker.Instant)
			}
			servers[id][i] = w.now().Add(left)
		}
	}
	return servers
}
