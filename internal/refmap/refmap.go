// Package refmap provides a map whose entries exist only while they are in use.
package refmap

import (
	"iter"
	"maps"
	"sync"
	"sync/atomic"
)

// A Map has a value of type V for each key in use. It must not be copied after
// first use, and is safe for concurrent use.
type Map[K comparable, V any] struct {
	// Retire reports whether the value of an entry is unused. If so, the entry is
	// dropped. It is called with the Map's mutex held. If it is nil, only Ref keeps an entry.
	Retire func(*Entry[K, V]) bool

	mu      sync.Mutex // guards the rest; locked before the mutex of a value
	entries map[K]*Entry[K, V]
	peak    int // largest size of the current map
}

// An Entry is the value of one key. It exists while it is referenced or the value is in use.
type Entry[K comparable, V any] struct {
	Key   K
	Value V

	owner *Map[K, V]
	refs  atomic.Int32 // calls of Ref without an Unref; raised only with Map.mu held
}

// A Go map never shrinks: after 100,000 keys it kept 35 bytes for each
// (TestMemoryAfterAPeak). So when few entries are left after a peak, they are
// copied to a new map. That is cheap, because at most 1 in 64 is copied.
const (
	minShrinkPeak = 1024 // do not shrink a map that never grew beyond this
	shrinkRatio   = 64   // shrink when fewer than peak/shrinkRatio entries are left
)

// Ref returns the entry of key, which stays in m until the caller calls Unref. If there
// is none, open initializes the value of a new one, with the Map's mutex held. open may be nil.
func (m *Map[K, V]) Ref(key K, open func(*Entry[K, V]) error) (*Entry[K, V], error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e := m.entries[key]
	if e == nil {
		e = &Entry[K, V]{Key: key, owner: m}
		if open != nil {
			if err := open(e); err != nil {
				return nil, err
			}
		}
		if m.entries == nil {
			m.entries = make(map[K]*Entry[K, V])
		}
		m.entries[e.Key] = e
		m.peak = max(m.peak, len(m.entries))
	}
	e.refs.Add(1)
	return e, nil
}

// Unref undoes Ref.
func (e *Entry[K, V]) Unref() {
	e.refs.Add(-1)
	e.DropIfUnused()
}

// DropIfUnused drops e if it is unused.
func (e *Entry[K, V]) DropIfUnused() {
	if e.refs.Load() > 0 { // the last Unref will look
		return
	}
	m := e.owner
	m.mu.Lock()
	defer m.mu.Unlock()
	if e.refs.Load() > 0 || m.entries[e.Key] != e || m.Retire != nil && !m.Retire(e) {
		return
	}
	delete(m.entries, e.Key)
	if m.peak > minShrinkPeak && len(m.entries) < m.peak/shrinkRatio {
		m.entries = maps.Collect(maps.All(m.entries))
		m.peak = len(m.entries)
	}
}

// Lookup returns the entry of key, or nil if key is not in use.
func (m *Map[K, V]) Lookup(key K) *Entry[K, V] {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.entries[key]
}

// Len returns the number of entries.
func (m *Map[K, V]) Len() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.entries)
}

// All yields the entries in random order, with the Map's mutex held.
func (m *Map[K, V]) All() iter.Seq[*Entry[K, V]] {
	return func(yield func(*Entry[K, V]) bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		maps.Values(m.entries)(yield)
	}
}
