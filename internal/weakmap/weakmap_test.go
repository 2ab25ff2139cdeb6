package weakmap

import (
	"runtime"
	"testing"
)

// An object is too large for the runtime to allocate together with others.
type object struct{ _ [64]byte }

// collectUntil runs the garbage collector until done returns true. The test timeout bounds it.
func collectUntil(done func() bool) {
	for !done() {
		runtime.GC()
		runtime.Gosched()
	}
}

// A Values drops an unused value and recreates it on demand.
func TestValuesForgets(t *testing.T) {
	type thing struct{ of *object }
	var things Values[thing]
	key := new(object)
	create := func() *thing { return &thing{key} }
	first := things.Get(IdentityOf(key), create)
	if things.Get(IdentityOf(key), create) != first {
		t.Error("got two values for one key")
	}
	runtime.KeepAlive(first)
	collectUntil(func() bool {
		things.mu.Lock()
		defer things.mu.Unlock()
		return len(things.values) == 0
	})
	if things.Get(IdentityOf(key), create) == nil {
		t.Error("the value was not recreated")
	}
}

// A Keys keeps an unused value until its key is collected.
func TestKeysForgets(t *testing.T) {
	var numbers Keys[int]
	key := new(object)
	*numbers.Get(key) = 7
	runtime.GC()
	if n := *numbers.Get(key); n != 7 {
		t.Errorf("got %d, want the 7 that was stored", n)
	}
	collectUntil(func() bool {
		for range numbers.values.Range {
			return false
		}
		return true
	})
}

func TestIdentity(t *testing.T) {
	type outer struct{ first object }
	type value struct{ to *outer }
	p := new(outer)
	distinct := map[Identity]bool{}
	for _, x := range []any{p, &p.first, new(outer), value{p}, value{new(outer)}} {
		first, second := IdentityOf(x), IdentityOf(x)
		if first == None || first != second || distinct[first] {
			t.Errorf("a %T has no identity of its own", x)
		}
		distinct[first] = true
		defer runtime.KeepAlive(x)
	}
	if id := IdentityOf([]int{1}); id != None {
		t.Errorf("a slice has the identity %v", id)
	}
}
