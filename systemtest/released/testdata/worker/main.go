// The worker locks one key, again and again, until its standard input ends. Each
// release of the library can build it.
//
//	worker NAME LEDGER SERVER...
//
// Several servers are a quorum. In the Redis at LEDGER, the worker counts its turns
// and looks for other holders.
package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// enter counts a reader as 1 and a writer as 1000. It fails at an overlap, and at a token that
// is not above that of the last writer.
const enter = `
local weight, inside = tonumber(ARGV[1]), redis.call('INCRBY', 'inside', ARGV[1])
if inside >= 1000 and inside ~= weight then return redis.error_reply('two hold the lock') end
if tonumber(ARGV[2]) <= tonumber(redis.call('GET', 'token') or 0) then
  return redis.error_reply('the token has not risen')
end
if weight > 1 then redis.call('SET', 'token', ARGV[2]) end
return redis.call('INCR', ARGV[3])`

const ttl = 10 * time.Second

// onQuorum is nil in a release without quorums, which is built without quorum.go.
var onQuorum func(servers []redis.UniversalClient) *warlock.Keyed

func main() {
	var clients []redis.UniversalClient
	for _, addr := range os.Args[2:] {
		clients = append(clients, redis.NewClient(&redis.Options{Addr: addr}))
	}
	name, ledger, servers := os.Args[1], clients[0], clients[1:]
	k := warlock.NewKeyed(servers[0], "k:", ttl)
	if len(servers) > 1 {
		k = onQuorum(servers)
	}
	running, stop := context.WithCancel(context.Background())
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); stop() }()
	for running.Err() == nil {
		lock, lease, unlock, weight := k.Lock, k.Lease, k.UnlockContext, int64(1000)
		if rand.N(3) == 0 {
			lock, lease, unlock, weight = k.RLock, k.RLease, k.RUnlockContext, 1
		}
		ctx := context.Background()
		lock("1")
		err := cmp.Or(
			ledger.Eval(ctx, enter, nil, weight, lease("1").Fence(), name).Err(),
			ledger.DecrBy(ctx, "inside", weight).Err(),
		)
		if lost := unlock(ctx, "1"); errors.Is(lost, warlock.ErrLeaseLost) {
			err = errors.Join(err, lost)
		}
		if err != nil {
			log.Fatal(name, ": ", err)
		}
	}
}
