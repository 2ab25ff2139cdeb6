package send

import (
	"reflect"
	"runtime"
	"sync"
	"weak"

	"github.com/redis/go-redis/v9"
)

// A PerClient maps each client to one T for as long as the T is in use. It holds no
// reference to a client that is a pointer: the client's hooks may refer to the T,
// and then neither would be collected. The zero value is ready for concurrent use.
type PerClient[T any] struct {
	mu     sync.Mutex
	values map[any]weak.Pointer[T] // keyed by Identity
}

// An address identifies a client while its T, which keeps the client alive,
// exists. The type distinguishes a struct from its first field.
type address struct {
	kind    reflect.Type
	pointer uintptr
}

// Identity returns a comparable value that is unique to client while it is in
// use, or nil if there is none. It also works for other objects, such as clocks.
func Identity(client any) any {
	switch v := reflect.ValueOf(client); {
	case v.Kind() == reflect.Pointer:
		return address{v.Type(), v.Pointer()}
	case v.Comparable():
		return client
	}
	return nil
}

// Get returns the T for client, calling make if there is none. The T must keep
// client alive. A client without an Identity gets a new T each time.
func (p *PerClient[T]) Get(client redis.UniversalClient, make func(redis.UniversalClient) *T) *T {
	return p.ByIdentity(Identity(client), func() *T { return make(client) })
}

// ByIdentity is like Get, but takes an identity, which may cover several clients.
func (p *PerClient[T]) ByIdentity(name any, make func() *T) *T {
	if name == nil {
		return make()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.values[name].Value(); t != nil {
		return t
	}
	if p.values == nil {
		p.values = map[any]weak.Pointer[T]{}
	}
	t := make()
	p.values[name] = weak.Make(t)
	runtime.AddCleanup(t, p.forget, name)
	return t
}

// forget removes the entry for a collected T, unless a new T has replaced it.
func (p *PerClient[T]) forget(name any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.values[name].Value() == nil {
		delete(p.values, name)
	}
}

// A ClientState maps each client to one T for as long as the client exists,
// even while no lock uses it. A T must not refer to its client. The zero value
// is ready for concurrent use.
type ClientState[T any] struct {
	values sync.Map // weak pointer to the client -> *T
}

// Get returns the T for client. A non-pointer client gets a new T each time.
func (s *ClientState[T]) Get(client redis.UniversalClient) *T {
	v := reflect.ValueOf(client)
	if v.Kind() != reflect.Pointer {
		return new(T)
	}
	start := (*byte)(v.UnsafePointer())
	key := any(weak.Make(start))
	t, known := s.values.LoadOrStore(key, new(T))
	if !known {
		runtime.AddCleanup(start, s.values.Delete, key)
	}
	return t.(*T)
}
