package keyed

import "hash/maphash"

// A statsCache remembers a P for locks that are not in use. It is a fixed-size,
// direct-mapped cache: IDs whose hashes share a slot evict each other.
type statsCache[P any] struct {
	seed  maphash.Seed
	slots [4096]slot[P]
}

type slot[P any] struct {
	hash  uint64
	stats P
}

func newStatsCache[P any]() *statsCache[P] { return &statsCache[P]{seed: maphash.MakeSeed()} }

// get returns the value stored for id, or the zero value.
func (c *statsCache[P]) get(id string) (stats P) {
	hash := maphash.String(c.seed, id)
	if s := &c.slots[hash%uint64(len(c.slots))]; s.hash == hash {
		return s.stats
	}
	return stats
}

func (c *statsCache[P]) put(id string, stats P) {
	hash := maphash.String(c.seed, id)
	c.slots[hash%uint64(len(c.slots))] = slot[P]{hash, stats}
}
