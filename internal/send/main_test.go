package send_test

import (
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
	"github.com/warlock-go/warlock/internal/test/sendtest"
)

func TestMain(m *testing.M) {
	logging.Disable() // the tests break clients on purpose
	os.Exit(m.Run())
}

const (
	ms     = time.Millisecond
	anHour = time.Hour
	never  = time.Hour // longer than any test waits

	holder = "5f0c5b6e-8c3c-4f3e-9d6b-0d9d0e6f3b1a:1"
)

var request = protocol.Request{ID: holder, TTL: anHour}

func pipelined(t *testing.T, p *send.Pipeline, key string) *protocol.Lock {
	t.Helper()
	l, err := protocol.New(sendtest.Sender{Sender: p}, key)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func grant(t *testing.T, l *protocol.Lock) {
	t.Helper()
	if g, err := l.Acquire(t.Context(), request); err != nil || !g.Granted {
		t.Errorf("acquire of %s: %+v, %v", l.Key(), g, err)
	}
}

func release(l *protocol.Lock) error {
	return l.NewRelease(holder).Run(context.Background(), func(error) {})
}

func renewAsync(l *protocol.Lock) error {
	answer := make(chan error, 1)
	l.RenewAsync(context.Background(), protocol.Renewal{ID: holder, TTL: anHour},
		func(_ bool, err error) { answer <- err })
	return <-answer
}

// numbered returns n keys.
func numbered(prefix string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

// forEach starts f for the lock of each key.
func forEach(
	t *testing.T, p *send.Pipeline, keys []string, f func(*protocol.Lock),
) *sync.WaitGroup {
	var group sync.WaitGroup
	for _, key := range keys {
		l := pipelined(t, p, key)
		group.Go(func() { f(l) })
	}
	return &group
}

// acquireAll starts to acquire keys. Each must be granted.
func acquireAll(t *testing.T, p *send.Pipeline, keys []string) *sync.WaitGroup {
	return forEach(t, p, keys, func(l *protocol.Lock) { grant(t, l) })
}

// inOneBatch calls f for the lock of each key, in one batch.
func inOneBatch(
	t *testing.T, p *send.Pipeline, keys []string, f func(context.Context, *protocol.Lock),
) {
	var fs []func(context.Context)
	for _, key := range keys {
		l := pipelined(t, p, key)
		fs = append(fs, func(ctx context.Context) { f(ctx, l) })
	}
	sendtest.Together(t.Context(), fs...)
}

// acquireBatch acquires keys in one batch. Each must be granted.
func acquireBatch(t *testing.T, p *send.Pipeline, id string, keys ...string) {
	t.Helper()
	inOneBatch(t, p, keys, func(ctx context.Context, l *protocol.Lock) {
		g, err := l.Acquire(ctx, protocol.Request{ID: id, TTL: anHour})
		if err != nil || !g.Granted {
			t.Errorf("acquire of %s: %+v, %v", l.Key(), g, err)
		}
	})
}

// warm returns a pipeline of client that has loaded its scripts, and has connections to spare.
func warm(t *testing.T, client *redis.Client) *send.Pipeline {
	t.Helper()
	p := send.NewPipeline(client)
	l := pipelined(t, p, "warm")
	grant(t, l)
	if _, err := l.Renew(t.Context(), protocol.Renewal{ID: holder, TTL: anHour}); err != nil {
		t.Fatal(err)
	}
	if err := release(l); err != nil {
		t.Fatal(err)
	}
	acquireBatch(t, p, holder, "warm:0", "warm:1")
	redistest.FillPools(t, client, send.SoftLimit, send.SoftLimit)
	return p
}

// onBatch returns a hook that passes each pipeline of scripts to f, but no connection's handshake.
func onBatch(f func(cmds []redis.Cmder, next func([]redis.Cmder) error) error) redistest.Hook {
	return redistest.Hook{
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if !redistest.IsScript(cmds[0]) {
				return next(ctx, cmds)
			}
			return f(cmds, func(cmds []redis.Cmder) error { return next(ctx, cmds) })
		},
	}
}
