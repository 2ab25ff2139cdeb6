package sim

import "math/rand/v2"

// newUUIDRand returns the random source for subscriber names.
func newUUIDRand(p *Plan) *rand.Rand { return rand.New(rand.NewPCG(p.Seed, 1)) }

// seeded adapts a random source to io.Reader.
type seeded struct{ *rand.Rand }

func (s *seeded) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(s.Uint64())
	}
	return len(p), nil
}
