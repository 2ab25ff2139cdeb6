package lock

import (
	"reflect"
	"testing"
)

// Each free lock of a Keyed allocates these. The limits are size classes of the allocator, so one
// more field can cost 64 bytes. State that only some locks need belongs behind a pointer.
func TestSizes(t *testing.T) {
	for typ, limit := range map[reflect.Type]uintptr{
		reflect.TypeFor[Lock]():           448,
		reflect.TypeFor[grant]():          512,
		reflect.TypeFor[pendingAcquire](): 384,
		reflect.TypeFor[waiter]():         256,
	} {
		if typ.Size() > limit {
			t.Errorf("%v takes %d bytes, want at most %d", typ, typ.Size(), limit)
		}
	}
}
