// Package weakmap has maps whose entries are garbage collected. The library has no Close, so what
// it knows about a client must be collected with the client, or with its last lock.
package weakmap

import (
	"reflect"
	"runtime"
	"sync"
	"weak"
)

// An Identity is a comparable value that is unique to an object while that exists.
type Identity struct {
	pointer uintptr
	value   any // for a pointer, its type, which distinguishes a struct from its first field
}

// None is the Identity of a value that is not comparable.
var None Identity

// IdentityOf returns the Identity of x. If x is a pointer, that does not keep it alive.
func IdentityOf(x any) Identity {
	switch v := reflect.ValueOf(x); {
	case v.Kind() == reflect.Pointer:
		return Identity{pointer: v.Pointer(), value: v.Type()}
	case v.Comparable():
		return Identity{value: x}
	}
	return None
}

// A Values maps each [Identity] to one T for as long as the T is in use. The zero value is
// ready for concurrent use.
//
// The runtime refers to a Values until all its Ts are collected. So it must not be embedded by
// value in a struct that leads to one of them.
type Values[T any] struct {
	mu     sync.Mutex
	values map[Identity]weak.Pointer[T]
}

// Get returns the T for identity, calling create if there is none. The T must keep the
// identified object alive. None gets a new T each time.
func (m *Values[T]) Get(identity Identity, create func() *T) *T {
	if identity == None {
		return create()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := m.values[identity].Value(); t != nil {
		return t
	}
	if m.values == nil {
		m.values = map[Identity]weak.Pointer[T]{}
	}
	t := create()
	m.values[identity] = weak.Make(t)
	runtime.AddCleanup(t, m.forget, identity)
	return t
}

// forget removes the entry for a collected T, unless a new T has replaced it.
func (m *Values[T]) forget(identity Identity) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.values[identity].Value() == nil {
		delete(m.values, identity)
	}
}

// A Keys maps each key to one T for as long as the key exists. A T must not refer to its key.
// The zero value is ready for concurrent use.
type Keys[T any] struct {
	values sync.Map // weak pointer to the key -> *T
}

// Get returns the T for key, which is the zero T at first. A key that is not a pointer gets a
// new T each time.
func (m *Keys[T]) Get(key any) *T {
	v := reflect.ValueOf(key)
	if v.Kind() != reflect.Pointer {
		return new(T)
	}
	start := (*byte)(v.UnsafePointer())
	weakKey := any(weak.Make(start))
	t, known := m.values.LoadOrStore(weakKey, new(T))
	if !known {
		runtime.AddCleanup(start, m.values.Delete, weakKey)
	}
	return t.(*T)
}
