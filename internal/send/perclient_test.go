package send

import (
	"runtime"
	"testing"

	"github.com/redis/go-redis/v9"
)

// A PerClient drops an unused value and recreates it on demand.
func TestPerClientForgets(t *testing.T) {
	type thing struct{ client redis.UniversalClient }
	var things PerClient[thing]
	make := func(client redis.UniversalClient) *thing { return &thing{client} }
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
	defer client.Close()
	first := things.Get(client, make)
	if things.Get(client, make) != first {
		t.Error("got two values for one client")
	}
	runtime.KeepAlive(first)
	forgotten := func() bool {
		runtime.GC()
		things.mu.Lock()
		defer things.mu.Unlock()
		return len(things.values) == 0
	}
	for !forgotten() { // bounded by the test timeout
		runtime.Gosched()
	}
	if things.Get(client, make) == nil {
		t.Error("the value was not recreated")
	}
}
