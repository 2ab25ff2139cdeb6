package sim

import (
	cryptorand "crypto/rand"
	"math/rand/v2"
	"sync"

	"github.com/google/uuid"
)

// seedIDs derives the random parts of IDs from the plan's seed, until undo is called.
func seedIDs(p *Plan) (undo func()) {
	system := cryptorand.Reader
	cryptorand.Reader = &seeded{source: rand.NewPCG(p.Seed, 3)}
	uuid.SetRand(&seeded{source: rand.NewPCG(p.Seed, 1)})
	return func() {
		cryptorand.Reader = system
		uuid.SetRand(nil)
	}
}

// seeded adapts a random source to io.Reader. It is safe for concurrent use.
type seeded struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *seeded) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range p {
		p[i] = byte(s.source.Uint64())
	}
	return len(p), nil
}
