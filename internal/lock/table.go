package lock

import (
	"iter"
	"maps"
	"sync"
)

// A Table has a queue of type Q for each key in use. It must not be copied after
// first use, and is safe for concurrent use.
type Table[K comparable, Q any] struct {
	// Retire reports whether the queue of an entry is unused. If so, the entry is
	// dropped. It is called with the Table's mutex held. If it is nil, only calls keep an entry.
	Retire func(*Entry[K, Q]) bool

	mu      sync.Mutex // guards the rest; locked before the mutex of a queue
	entries map[K]*Entry[K, Q]
	peak    int // largest size of the current map
}

// An Entry is the queue of one key. It exists while a call uses it or the queue has
// state. It is the queue's [Parent].
type Entry[K comparable, Q any] struct {
	Key   K
	Queue Q

	table *Table[K, Q]
	calls int // calls in progress; guarded by Table.mu
}

// A Go map never shrinks: after 100,000 keys it kept 35 bytes for each
// (TestMemoryAfterAPeak). So when few entries are left after a peak, they are
// copied to a new map. That is cheap, because at most 1 in 64 is copied.
const (
	minShrinkPeak = 1024 // do not shrink a map that never grew beyond this
	shrinkRatio   = 64   // shrink when fewer than peak/shrinkRatio entries are left
)

// Ref returns the entry of key, which stays in t until the caller calls Unref. If there
// is none, open initializes the queue of a new one, with the Table's mutex held. open may be nil.
func (t *Table[K, Q]) Ref(key K, open func(*Entry[K, Q]) error) (*Entry[K, Q], error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.entries[key]
	if e == nil {
		e = &Entry[K, Q]{Key: key, table: t}
		if open != nil {
			if err := open(e); err != nil {
				return nil, err
			}
		}
		if t.entries == nil {
			t.entries = make(map[K]*Entry[K, Q])
		}
		t.entries[e.Key] = e
		t.peak = max(t.peak, len(t.entries))
	}
	e.calls++
	return e, nil
}

// Unref undoes Ref.
func (e *Entry[K, Q]) Unref() { e.evict(1) }

// DropIfUnused drops e if it is unused.
func (e *Entry[K, Q]) DropIfUnused() { e.evict(0) }

// evict ends that many calls, and drops e if it is unused.
func (e *Entry[K, Q]) evict(calls int) {
	t := e.table
	t.mu.Lock()
	defer t.mu.Unlock()
	e.calls -= calls
	if e.calls > 0 || t.entries[e.Key] != e || t.Retire != nil && !t.Retire(e) {
		return
	}
	delete(t.entries, e.Key)
	if t.peak > minShrinkPeak && len(t.entries) < t.peak/shrinkRatio {
		t.entries = maps.Collect(maps.All(t.entries))
		t.peak = len(t.entries)
	}
}

// Lookup returns the entry of key, or nil if key is not in use.
func (t *Table[K, Q]) Lookup(key K) *Entry[K, Q] {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.entries[key]
}

// Len returns the number of entries.
func (t *Table[K, Q]) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.entries)
}

// All yields the entries in random order, with the Table's mutex held.
func (t *Table[K, Q]) All() iter.Seq[*Entry[K, Q]] {
	return func(yield func(*Entry[K, Q]) bool) {
		t.mu.Lock()
		defer t.mu.Unlock()
		maps.Values(t.entries)(yield)
	}
}
