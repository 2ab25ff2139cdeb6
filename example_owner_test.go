package warlock_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

var setIfOwner = redis.NewScript(`
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return 0
end
redis.call('SET', KEYS[2], ARGV[2])
return 1`)

// If the data is on the lock's server, a script can check that the lock's key still has
// the lease's ID. That works only for exclusive locks, and not on a quorum. On a Cluster
// or behind a proxy, both keys need the same hash tag. WATCH on the lock's key would not
// do, because each renewal aborts the transaction.
//
// The script may run twice, and report a rejection although its first run wrote. A
// delayed request can also bring an ID back; only a fencing token rejects that.
func Example_writeIfOwner() {
	ctx := context.Background()
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	keys := []string{"lock:{invoice:42}", "total:{invoice:42}"}
	mu := warlock.NewMutex(client, keys[0], 10*time.Second)

	mu.Lock()
	id := mu.Lease().ID() // under Do: warlock.LeaseFrom(ctx).ID()
	fmt.Println(setIfOwner.Run(ctx, client, keys, id, 100).Bool())
	mu.Unlock()
	fmt.Println(setIfOwner.Run(ctx, client, keys, id, 200).Bool())
	// Output:
	// true <nil>
	// false <nil>
}
