package main

import "sync"

// A memo computes one result for each key. It is safe for concurrent use.
type memo[K comparable, V any] struct{ results sync.Map }

// get returns the result of the first compute that was given for key.
func (m *memo[K, V]) get(key K, compute func() (V, error)) (V, error) {
	result, _ := m.results.LoadOrStore(key, sync.OnceValues(compute))
	return result.(func() (V, error))()
}
