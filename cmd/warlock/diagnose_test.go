package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/cmd/warlock/internal/connect"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// sourceAt returns a source for servers that run in real time.
func sourceAt(url string) connect.Source {
	env := map[string]string{"WARLOCK_REDIS": url}
	getenv := func(name string) string { return env[name] }
	return connect.Source{Dial: redistest.DialWithoutTimeouts, Getenv: getenv}
}

// A command that would see only some of the locks, or none, says what to change.
func TestCommonMistakes(t *testing.T) {
	t.Parallel()
	node, other, alone := redistest.StartNode(t), redistest.StartNode(t), redistest.StartNode(t)
	redistest.Cluster(t, node, other)
	alone.AddSlots(0, 16383)
	server, locked := redistest.Start(t), redistest.Start(t, "--requirepass", "pw")
	sentinel, guarded := server.StartSentinel("main"), server.StartSentinel("main")
	guarded.Admin = guarded.Client()
	guarded.Do("ACL", "SETUSER", "default", "resetpass")
	synctest.Test(t, func(t *testing.T) {
		at := func(url, line string) *call { return beginAt(t, sourceAt("redis://"+url), line) }
		for url, says := range map[string]string{
			node.Addr:                       "add ?cluster=true",
			sentinel.Addr:                   "add ?master=NAME",
			sentinel.Addr + "?cluster=true": "add ?master=NAME",
			server.Addr + "?master=main":    "must be Sentinels",
			locked.Addr:                     "set --password-file or WARLOCK_PASSWORD",
			guarded.Addr + "?master=main":   "set WARLOCK_SENTINEL_PASSWORD",
			":pw%20@" + locked.Addr:         "the password begins or ends with a space",
			"default%20:pw@" + locked.Addr:  "the user name begins or ends with a space",
		} {
			for _, line := range []string{ // foo is on the other node
				"ls", "top --json", "serve --listen 127.0.0.1:0", "show foo", "wait foo",
				"release foo id", "break foo --yes", "run --try foo -- true", "run foo -- true",
			} {
				at(url, line).wait(exitUnavailable).reports("…" + says + "…")
			}
		}
		at(server.Addr+","+server.Addr, "serve --listen 127.0.0.1:0").wait(exitUnavailable).
			reports("…give one host…")
		at(node.Addr, "run bar -- true").wait(0).prints("")
		for _, url := range []string{
			node.Addr + "?cluster=true", alone.Addr, sentinel.Addr + "?master=main",
		} {
			at(url, "ls").wait(0).reports("no locks in …")
		}
		time.Sleep(time.Minute) // for go-redis to stop redialing
	})
}

// These mistakes look like an outage, so the command goes on waiting.
func TestMistakesWhileWaiting(t *testing.T) {
	t.Parallel()
	ca := redistest.NewCA(t)
	s := redistest.StartTLS(t, ca, ca.Issue(loopback))
	sentinel := redistest.Start(t).StartSentinel("main")
	for url, hint := range map[string]string{
		"redis://" + s.TLSAddr + "?max_retries=-1":   "use rediss://",
		"rediss://" + s.Addr + "?dial_timeout=1m":    "use redis://",
		"redis://" + sentinel.Addr + "?master=other": "no such master",
	} {
		c := beginAt(t, sourceAt(url), "wait k")
		defer c.cancel()
		awaitMessage(t, c, hint)
	}
}

// Both hang up, but only the TLS port is a reason for top or serve not to start.
func TestTLSPortIsToldFromAProxyWithoutRedis(t *testing.T) {
	t.Parallel()
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer proxy.Close()
	go func() {
		for conn, err := proxy.Accept(); err == nil; conn, err = proxy.Accept() {
			_, _ = io.ReadFull(conn, make([]byte, 1))
			conn.Close()
		}
	}()
	ca := redistest.NewCA(t)
	secure := redistest.StartTLS(t, ca, ca.Issue(loopback))
	for addr, want := range map[string]bool{secure.TLSAddr: true, proxy.Addr().String(): false} {
		source := sourceAt("redis://" + addr + "?max_retries=-1")
		client, err := source.Open()
		if err != nil {
			t.Fatal(err)
		}
		err = source.Check(t.Context(), client)
		if (err != nil) != want || want && !strings.Contains(err.Error(), "rediss://") {
			t.Errorf("%s: %v", addr, err)
		}
		client.Close()
	}
}

func TestTLSHintIsGivenOnce(t *testing.T) {
	const timeout = "redis: all sentinels are unreachable: %w"
	for _, c := range []struct {
		url string
		err error
	}{
		{"redis://db", io.EOF},
		{"redis://db", fmt.Errorf("%w: does the server require TLS?", io.EOF)},
		{"rediss://db?master=main", fmt.Errorf(timeout, context.DeadlineExceeded)},
	} {
		if got := sourceAt(c.url).Explain(c.err); strings.Count(got.Error(), "TLS") != 1 {
			t.Errorf("%s: %v", c.url, got)
		}
	}
}
