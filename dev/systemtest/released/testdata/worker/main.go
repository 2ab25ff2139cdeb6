// The worker locks one key repeatedly until its standard input is closed. It
// builds against the releases of the library too.
//
//	worker [-api API] [-id ID] [-deadlines] NAME LEDGER TTL SERVER...
//
// Several servers form a quorum. A SERVER with commas lists the nodes of a Cluster. The
// worker uses the Redis server at LEDGER to count its acquisitions and detect overlaps.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"io"
	"log"
	"os"
	"strings"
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

var (
	api       = flag.String("api", "Keyed", "Keyed or LockAll; Semaphore or Acquire for permits")
	id        = flag.String("id", "1", "the ID to lock in the Keyed")
	deadlines = flag.Bool("deadlines", false, "give each wait a deadline")
)

type worker struct {
	name           string
	server, ledger redis.UniversalClient
	ttl            time.Duration
}

func main() {
	flag.Parse()
	name, ledger := flag.Arg(0), connect(flag.Arg(1))
	ttl, err := time.ParseDuration(flag.Arg(2))
	if err != nil {
		log.Fatal(err)
	}
	var servers []redis.UniversalClient
	for _, addr := range flag.Args()[3:] {
		servers = append(servers, connect(addr))
	}
	k := warlock.NewKeyed(servers[0], "k:", ttl)
	if len(servers) > 1 {
		k = warlock.NewQuorumKeyed(servers, "k:", ttl, warlock.QuorumPersistent())
	}
	running, stop := context.WithCancel(context.Background())
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); stop() }()
	if *api == "Semaphore" || *api == "Acquire" {
		worker{name, servers[0], ledger, ttl}.takePermits(running)
		return
	}
	for n := 0; running.Err() == nil; n++ {
		if err := lockOnce(k, ledger, name, n%3 != 0); err != nil {
			log.Fatal(name, ": ", err)
		}
	}
}

func connect(addrs string) redis.UniversalClient {
	return redis.NewUniversalClient(&redis.UniversalOptions{
		Addrs: strings.Split(addrs, ","), DialTimeout: time.Minute, ReadTimeout: time.Minute,
	})
}

// withDeadlines repeats a wait that times out, with twice the time. So on a machine of any speed,
// some waiters give up just as their turn comes. It does that only with -deadlines.
func withDeadlines(wait func(context.Context) error) error {
	if !*deadlines {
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

func lockOnce(k *warlock.Keyed, ledger redis.UniversalClient, name string, writes bool) error {
	lock, lease, unlock, holders := k.LockContext, k.Lease, k.UnlockContext, "writers"
	if !writes {
		lock, lease, unlock, holders = k.RLockContext, k.RLease, k.RUnlockContext, "readers"
	} else if *api == "LockAll" {
		var unlockAll func()
		lock = func(ctx context.Context, id string) (err error) {
			unlockAll, err = k.LockAll(ctx, "last", id, "0")
			return err
		}
		unlock = func(context.Context, string) error { unlockAll(); return nil }
	}
	ctx := context.Background()
	if err := withDeadlines(func(ctx context.Context) error { return lock(ctx, *id) }); err != nil {
		return err
	}
	token, deadline := lease(*id).Fence(), lease(*id).Deadline()
	err := cmp.Or(
		ledger.Eval(ctx, enter, nil, name, writes, token, deadline.UnixMicro()).Err(),
		ledger.ZRem(ctx, holders, name).Err(),
	)
	lost := unlock(ctx, *id)
	if errors.Is(lost, warlock.ErrLeaseLost) && time.Now().Before(deadline) {
		return errors.Join(err, lost)
	}
	return err
}
