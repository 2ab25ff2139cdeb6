package cleanup

import (
	"context"
	"slices"
	"sync"
	"time"
)

// An Orphan is an ID that no goroutine uses and that may still hold its lock, because
// its release has not succeeded yet. If it causes a refusal, the client awaits the
// release and retries, for at most a second or a quarter of the TTL. If the orphan
// remains, the call reports the cause, such as ErrNotDurable, and not a busy lock.
type Orphan struct {
	ID    string
	Cause error // why the ID was abandoned or not released, or nil if nothing failed
	Holds bool  // it was granted the lock; otherwise it may only be queued

	removed chan struct{}
}

// maxOrphans bounds the orphans of one key, and with it the cost of each call.
// The oldest are kept, because they are the likeliest to hold the lock.
const maxOrphans = 64

// Orphans holds one client's orphans. The zero value is ready for concurrent use.
type Orphans struct {
	mu    sync.Mutex          // guards byKey
	byKey map[string][]Orphan // the slices are copied on write
}

// Add records an orphan of key, unless its ID is recorded already.
func (s *Orphans) Add(key string, o Orphan) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.byKey[key]
	if len(list) == maxOrphans || index(list, o.ID) >= 0 {
		return
	}
	if s.byKey == nil {
		s.byKey = make(map[string][]Orphan)
	}
	o.removed = make(chan struct{})
	s.byKey[key] = append(slices.Clip(list), o)
}

// Remove forgets an ID, and wakes the requests that wait for it.
func (s *Orphans) Remove(key, id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.byKey[key]
	i := index(list, id)
	if i < 0 {
		return
	}
	close(list[i].removed)
	if len(list) > 1 {
		s.byKey[key] = slices.Concat(list[:i], list[i+1:])
		return
	}
	delete(s.byKey, key)
	if len(s.byKey) == 0 {
		s.byKey = nil // a map never shrinks
	}
}

// Removed reports whether this record has been removed or replaced. The release may still
// have failed.
func (o *Orphan) Removed() bool {
	select {
	case <-o.removed:
		return true
	default:
		return false
	}
}

// Await waits until o is removed or ctx ends. It returns false at the deadline.
func (o *Orphan) Await(ctx context.Context, deadline time.Time) bool {
	left := time.Until(deadline)
	if left <= 0 {
		return false
	}
	select {
	case <-o.removed:
	case <-ctx.Done():
	case <-time.After(left):
		return false
	}
	return true
}

// Get returns the orphans of key. The caller must not modify them.
func (s *Orphans) Get(key string) []Orphan {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byKey[key]
}

func index(list []Orphan, id string) int {
	return slices.IndexFunc(list, func(o Orphan) bool { return o.ID == id })
}
