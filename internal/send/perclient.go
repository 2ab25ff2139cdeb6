package send

import (
	"reflect"
	"runtime"
	"sync"
	"weak"

	"github.com/redis/go-redis/v9"
)

// A PerClient has one T for each client, for as long as the T is in use. It
// keeps no client that has an address alive: hooks of the client may lead to the
// T, and then neither would ever be collected. The zero value is empty. Its
// methods may be called concurrently.
type PerClient[T any] struct {
	mu sync.Mutex
	of map[any]weak.Pointer[T] // by an address, or by the client itself
}

// An address names a client for as long as its T exists, which keeps the client.
// A client and a field of it may have one address, but not one type.
type address struct {
	kind    reflect.Type
	pointer uintptr
}

// Identity returns a comparable value that only client has while it is in use, or
// nil if there is none. client may also be another object, such as a clock.
func Identity(client any) any {
	switch v := reflect.ValueOf(client); {
	case v.Kind() == reflect.Pointer:
		return address{v.Type(), v.Pointer()}
	case v.Comparable():
		return client
	}
	return nil
}

// Of returns the T of client, which make returns if there is none. The T must
// keep client. A client without a name has a new T each time.
func (p *PerClient[T]) Of(client redis.UniversalClient, make func(redis.UniversalClient) *T) *T {
	return p.ByIdentity(Identity(client), func() *T { return make(client) })
}

// ByIdentity is Of for clients that have a name together; nil: they have none.
func (p *PerClient[T]) ByIdentity(name any, make func() *T) *T {
	if name == nil {
		return make()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.of[name].Value(); t != nil {
		return t
	}
	if p.of == nil {
		p.of = map[any]weak.Pointer[T]{}
	}
	t := make()
	p.of[name] = weak.Make(t)
	runtime.AddCleanup(t, p.forget, name)
	return t
}

// forget removes the entry of a T that was collected. It keeps the entry if a
// client of that name has a new T.
func (p *PerClient[T]) forget(name any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.of[name].Value() == nil {
		delete(p.of, name)
	}
}

// A ClientState has one T for each client, for as long as the client exists, even while no lock
// uses it. A T must not refer to its client. The zero value is empty. Its methods may be called
// concurrently.
type ClientState[T any] struct {
	of sync.Map // *T, by a weak pointer to the client
}

// Of returns the T of client. A client without an address has a new T each time.
func (l *ClientState[T]) Of(client redis.UniversalClient) *T {
	v := reflect.ValueOf(Underlying(client))
	if v.Kind() != reflect.Pointer {
		return new(T)
	}
	start := (*byte)(v.UnsafePointer())
	key := any(weak.Make(start))
	t, known := l.of.LoadOrStore(key, new(T))
	if !known {
		runtime.AddCleanup(start, l.of.Delete, key)
	}
	return t.(*T)
}
