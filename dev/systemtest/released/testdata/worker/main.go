// The worker locks one key repeatedly until its standard input is closed. It
// builds against every release of the library.
//
//	worker NAME LEDGER TTL SERVER...
//
// Several servers form a quorum. The worker uses the Redis server at LEDGER to
// count its acquisitions and detect overlaps. With WORKER_PERMITS=Semaphore or
// Acquire, it acquires permits instead.
package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

// enter records a holder until its lease deadline. It fails if a writer
// overlaps another holder, or if the token is not higher than the last
// writer's. A worker that is past its deadline holds nothing and is ignored.
const enter = `
local name, writes, token, deadline = ARGV[1], ARGV[2] == '1', ARGV[3], ARGV[4]
local time = redis.call('TIME')
local now = time[1] .. string.format('%06d', time[2])
if tonumber(now) >= tonumber(deadline) then return 0 end
if redis.call('ZCOUNT', 'writers', now, '+inf') > 0 or
  writes and redis.call('ZCOUNT', 'readers', now, '+inf') > 0 then
  return redis.error_reply('the lock has two holders')
end
if tonumber(token) <= tonumber(redis.call('GET', 'token') or 0) then
  return redis.error_reply('the token did not increase')
end
if writes then redis.call('SET', 'token', token) end
redis.call('ZADD', writes and 'writers' or 'readers', deadline, name)
return redis.call('INCR', name)`

// takePermits is nil in a release without semaphores, which is built without permits.go.
var takePermits func(running context.Context, api string, w worker)

type worker struct {
	name           string
	server, ledger redis.UniversalClient
	ttl            time.Duration
}

// onQuorum is nil in a release without quorums, which is built without quorum.go.
var onQuorum func(servers []redis.UniversalClient, ttl time.Duration) *warlock.Keyed

func main() {
	name, ledger := os.Args[1], connect(os.Args[2])
	ttl, err := time.ParseDuration(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	var servers []redis.UniversalClient
	for _, addr := range os.Args[4:] {
		servers = append(servers, connect(addr))
	}
	k := warlock.NewKeyed(servers[0], "k:", ttl)
	if len(servers) > 1 {
		k = onQuorum(servers, ttl)
	}
	running, stop := context.WithCancel(context.Background())
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); stop() }()
	if api := os.Getenv("WORKER_PERMITS"); api != "" {
		takePermits(running, api, worker{name, servers[0], ledger, ttl})
		return
	}
	for n := 0; running.Err() == nil; n++ {
		if err := lockOnce(k, ledger, name, n%3 != 0); err != nil {
			log.Fatal(name, ": ", err)
		}
	}
}

func connect(addr string) *redis.Client {
	return redis.NewClient(&redis.Options{
		Addr: addr, DialTimeout: time.Minute, ReadTimeout: time.Minute,
	})
}

// withDeadlines repeats a wait that times out, with twice the time. So on a machine of any speed,
// some waiters give up just as their turn comes. It does that only if WORKER_DEADLINES is set.
func withDeadlines(wait func(context.Context) error) error {
	if os.Getenv("WORKER_DEADLINES") == "" {
		return wait(context.Background())
	}
	for d := 4 * time.Millisecond; ; d *= 2 {
		ctx, cancel := context.WithTimeout(context.Background(), d)
		err := wait(ctx)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
}

func lockOnce(k *warlock.Keyed, ledger *redis.Client, name string, writes bool) error {
	lock, lease, unlock, holders := k.LockContext, k.Lease, k.UnlockContext, "writers"
	if !writes {
		lock, lease, unlock, holders = k.RLockContext, k.RLease, k.RUnlockContext, "readers"
	}
	ctx := context.Background()
	if err := withDeadlines(func(ctx context.Context) error { return lock(ctx, "1") }); err != nil {
		return err
	}
	token, deadline := lease("1").Fence(), lease("1").Deadline()
	err := cmp.Or(
		ledger.Eval(ctx, enter, nil, name, writes, token, deadline.UnixMicro()).Err(),
		ledger.ZRem(ctx, holders, name).Err(),
	)
	if lost := unlock(ctx, "1"); errors.Is(lost, warlock.ErrLeaseLost) && time.Now().Before(deadline) {
		return errors.Join(err, lost)
	}
	return err
}
