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

var setFenced = redis.NewScript(`
if tonumber(ARGV[1]) < tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) then
  return 0
end
redis.call('HSET', KEYS[1], 'fence', ARGV[1], 'total', ARGV[2])
return 1`)

// Data in Redis can keep a fencing token beside it, for a script to compare.
//
// Store the token as the string that arrived. tonumber is exact, but cjson.encode and
// tostring keep only 14 of its 16 digits, which would let a stale holder in, or reject
// the rightful one. A script may arrive twice or late, so set values rather than
// increment them, and write each once per token. Deleting the hash deletes its fence.
func Example_fencingInRedis() {
	ctx := context.Background()
	server, err := miniredis.Run() // or any Redis
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	write := func(fence int64, total int) bool {
		ok, err := setFenced.Run(ctx, client, []string{"invoice:42"}, fence, total).Bool()
		if err != nil {
			log.Fatal(err)
		}
		return ok
	}
	mu := warlock.NewMutex(client, "lock:invoice:42", 10*time.Second)

	mu.Lock()
	earlier := mu.Lease().Fence()
	mu.Unlock()

	mu.Lock()
	defer mu.Unlock()
	fmt.Println("current holder:", write(mu.Lease().Fence(), 200))
	fmt.Println("earlier holder:", write(earlier, 100))
	// Output:
	// current holder: true
	// earlier holder: false
}
