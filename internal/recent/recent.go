// Package recent remembers the IDs that have ended lately.
package recent

import (
	"hash/maphash"
	"slices"
	"sync"
)

// IDs is a ring of hashes. Every lock adds an ID, and only a failed wait or a stray notification
// looks for one, so there is no index. The zero value is ready for concurrent use.
type IDs struct {
	mu     sync.Mutex // guards the following
	hashes []uint64
	oldest int // index into hashes
}

var seed = maphash.MakeSeed()

// Add records id, and forgets all but the last limit IDs. limit must be the same in each call.
func (r *IDs) Add(id string, limit int) {
	hash := maphash.String(seed, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.hashes) < limit {
		r.hashes = append(r.hashes, hash)
		return
	}
	r.hashes[r.oldest] = hash
	r.oldest = (r.oldest + 1) % limit
}

// Has reports whether id is remembered.
func (r *IDs) Has(id string) bool {
	hash := maphash.String(seed, id)
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.hashes, hash)
}
