package cleanup

import (
	"hash/maphash"
	"sync"
)

// Released remembers the IDs that a client has released lately. A waiter's last refusal can be
// seconds old, and its error must not name one of these as the holder.
//
// The zero value is ready for concurrent use.
type Released struct {
	mu           sync.Mutex
	newer, older map[uint64]struct{} // by hash
}

// generation is how many IDs a Released remembers at least.
const generation = 1 << 13

var hashSeed = maphash.MakeSeed()

// Add records id.
func (r *Released) Add(id string) {
	hash := maphash.String(hashSeed, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.newer) == generation {
		r.newer, r.older = r.older, r.newer
		clear(r.newer)
	}
	if r.newer == nil {
		r.newer = make(map[uint64]struct{})
	}
	r.newer[hash] = struct{}{}
}

// Has reports whether id was added lately.
func (r *Released) Has(id string) bool {
	hash := maphash.String(hashSeed, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	_, isNewer := r.newer[hash]
	_, isOlder := r.older[hash]
	return isNewer || isOlder
}
