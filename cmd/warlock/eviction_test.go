package main

import (
	"strings"
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

const evictionWarning = "warlock: Redis may evict a held lock and give it a second holder: " +
	"change maxmemory-policy from volatile-lru to noeviction"

// evicting are the arguments of a server that evicts.
var evicting = []string{"--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"}

func TestEvictionWarning(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t, evicting...)
	at := func(line string) *call { return beginAt(t, sourceOf(s, urlOf(s)), line) }
	at("show k").wait(0).wrote("k: free\n"+redisLine, evictionWarning+"\n")
	at("show k --json").wait(0).wrote(`{"key":"k",…}`+"\n", evictionWarning+"\n")
	at("run k -- true").wait(0).prints("") // cron would mail it

	serve := at("serve --listen 127.0.0.1:0")
	defer serve.cancel()
	redistest.Eventually(t, func() bool { return serve.stderr.String() != "" }, "serve warns")
	serve.cancel()
	serve.wait(0).wrote("Listening at …\n", evictionWarning+"\n")

	top := at("top --json --every 100ms")
	defer top.cancel()
	hasRefreshed := func() bool { return strings.Count(top.stdout.String(), "\n") > 1 }
	redistest.Eventually(t, hasRefreshed, "top refreshes")
	stdout, stderr := top.stdout.String(), top.stderr.String()
	if stderr != evictionWarning+"\n" || strings.Contains(stdout, "evict") {
		t.Errorf("top wrote %q and %q", stdout, stderr)
	}

	s.Do("ACL", "SETUSER", "default", "-info")
	at("show k").wait(0).prints("k: free…\n" + redisLine)
}

func TestEvictionOnAnyMaster(t *testing.T) {
	t.Parallel()
	a, b := redistest.StartNode(t), redistest.StartNode(t, evicting...)
	redistest.Cluster(t, a, b)
	for _, key := range []string{"a", "b"} { // one on each master
		cmd := command(a, "show", key, "--redis", urlOf(a)+"&cluster=true")
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.HasSuffix(string(out), evictionWarning+" on every master\n") {
			t.Errorf("show %s wrote %q, %v", key, out, err)
		}
	}
}
