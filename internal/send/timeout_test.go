package send_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/lazyctx"
	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const ms = time.Millisecond

// A command in a batch has no timer at first, and still returns exactly when its context ends.
func TestBatchedCommandEndsWithItsTimeout(t *testing.T) {
	for _, c := range []struct {
		name                  string
		timeout, cancel, ends time.Duration
		err                   error
	}{
		{"a short timeout", 30 * ms, never, 30 * ms, context.DeadlineExceeded},
		{"a long timeout", 730 * ms, never, 730 * ms, context.DeadlineExceeded},
		{"canceled early", 730 * ms, 30 * ms, 30 * ms, context.Canceled},
		{"canceled late", 730 * ms, 430 * ms, 430 * ms, context.Canceled},
	} {
		t.Run(c.name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				p, g := gated(t, s.Client())
				g.stuck = make(chan struct{})
				alone := occupy(t, p, g)
				parent, cancel := context.WithCancel(t.Context())
				time.AfterFunc(c.cancel, cancel)
				began, ctx := time.Now(), lazyctx.WithTimeout(parent, c.timeout)
				defer ctx.Stop()
				err := p.Send(ctx, send.Echo("lock")).Err
				if took := time.Since(began); took != c.ends || !errors.Is(err, c.err) {
					t.Errorf("Send = %v after %v, want %v after %v", err, took, c.err, c.ends)
				}
				close(g.stuck)
				close(g.opened)
				alone.Wait()
			})
		})
	}
}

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
