package systemtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/child"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// withoutHello answers the HELLO of go-redis, because twemproxy would hang up.
var withoutHello = redistest.Hook{
	Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() == "hello" {
			return redis.Nil // any redis.Error
		}
		return next(ctx, cmd)
	},
}

// startTwemproxy starts twemproxy in front of servers, and returns a way to connect to it.
func startTwemproxy(t *testing.T, servers []*redistest.Server) (connect func() *redis.Client) {
	redistest.Require(t, "nutcracker")
	addr := fmt.Sprint("127.0.0.1:", redistest.FreePort(t))
	config := fmt.Sprintf("locks:\n  listen: %s\n  redis: true\n  servers:\n", addr)
	for i, s := range servers { // the names, not the ports, decide where a key goes
		config += fmt.Sprintf("    - %s:1 shard%d\n", s.Addr, i)
	}
	config += "  hash: murmur\n  distribution: modula\n"
	file := filepath.Join(t.TempDir(), "twemproxy.yml")
	must(t, os.WriteFile(file, []byte(config), 0o600))
	child.Start(t, exec.Command("nutcracker", "--conf-file", file,
		"--stats-addr", "127.0.0.1", "--stats-port", fmt.Sprint(redistest.FreePort(t))))
	connect = func() *redis.Client {
		client := servers[0].Client(func(o *redis.Options) {
			o.Addr, o.Protocol, o.DisableIdentity = addr, 2, true
		})
		client.AddHook(withoutHello)
		return client
	}
	client := connect()
	redistest.Eventually(t, func() bool { return client.Ping(t.Context()).Err() == nil },
		"twemproxy answers")
	return connect
}

// Promise: mutual exclusion, behind a proxy that routes a script by its first key.
func TestPromiseOneHolderBehindTwemproxy(t *testing.T) {
	t.Parallel()
	servers := []*redistest.Server{redistest.Start(t), redistest.Start(t), redistest.Start(t)}
	connect := startTwemproxy(t, servers)
	locktest.AssertBatchesExclude(t, connect(), connect(), 6, nil)
	locktest.Hammer(t, []locktest.Process{
		locktest.Kinds["Keyed"](connect(), locktest.LongTTL),
		locktest.Kinds["Keyed"](connect(), locktest.LongTTL),
	}, locktest.Load{IDs: 12, Readers: 1, Writers: 1, Iterations: 5})
	for _, s := range servers {
		locktest.AssertOnlyFences(t, s)
		if len(s.Keys()) == 0 {
			t.Error("a server was not used")
		}
	}
	var err error
	for _, err = range warlock.List(t.Context(), connect(), "*") {
	}
	if err == nil {
		t.Error("List returned no error, although twemproxy has no SCAN")
	}
}
