package send_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lazyctx"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Batched commands share a channel, and using one from another bubble is a
// fatal error. Hooks replace the server here, so that no connection is shared.
func TestOnePipelineInTwoBubbles(t *testing.T) {
	client := redis.NewClient(&redis.Options{})
	defer client.Close()
	slowly := func(cmds ...redis.Cmder) error {
		time.Sleep(ms)
		for _, cmd := range cmds {
			if script, ok := cmd.(interface{ SetVal(any) }); ok { // a PING is none
				script.SetVal("lock")
			}
		}
		return nil
	}
	client.AddHook(redistest.Hook{
		Process: func(_ context.Context, cmd redis.Cmder, _ redis.ProcessHook) error {
			return slowly(cmd)
		},
		Pipeline: func(_ context.Context, cmds []redis.Cmder, _ redis.ProcessPipelineHook) error {
			return slowly(cmds...)
		},
	})
	p := send.NewPipeline(client)
	for range 2 {
		synctest.Test(t, func(t *testing.T) {
			var group sync.WaitGroup
			for range 2 * send.SoftLimit {
				group.Go(func() {
					ctx := lazyctx.WithTimeout(t.Context(), time.Second)
					defer ctx.Stop()
					if err := p.Send(ctx, send.Echo("lock")).Err; err != nil {
						t.Error(err)
					}
				})
			}
			group.Wait()
		})
	}
}

// The result of a dial outlives the bubble that made it, so it must not have a channel.
func TestUnreachableInTwoBubbles(t *testing.T) {
	client := redis.NewClient(&redis.Options{
		Dialer: func(context.Context, string, string) (net.Conn, error) {
			return nil, syscall.ECONNREFUSED
		},
	})
	defer client.Close()
	direct := send.Direct(client)
	for range 2 {
		synctest.Test(t, func(t *testing.T) {
			if err := direct.Unreachable("k"); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("got %v", err)
			}
		})
	}
}
