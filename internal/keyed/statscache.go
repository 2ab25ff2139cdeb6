package keyed

import "hash/maphash"

// A statsCache remembers a P for locks that are not in use. It is a fixed-size,
// direct-mapped cache: IDs whose hashes share a slot evict each other.
type statsCache[P any] [4096]slot[P]

type slot[P any] struct {
	hash  uint64
	stats P
}

var hashSeed = maphash.MakeSeed()

// get returns the value stored for id, or the zero value.
func (c *statsCache[P]) get(id string) (stats P) {
	hash := maphash.String(hashSeed, id)
	if s := &c[hash%uint64(len(c))]; s.hash == hash {
		return s.stats
	}
	return stats
}

func (c *statsCache[P]) put(id string, stats P) {
	hash := maphash.String(hashSeed, id)
	c[hash%uint64(len(c))] = slot[P]{hash, stats}
}
