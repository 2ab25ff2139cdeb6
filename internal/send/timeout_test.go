package send_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

type valueKey struct{}

var errShutdown = errors.New("shutdown")

// In each case the parent is canceled with errShutdown after cancel.
var timeoutCases = []struct {
	name            string
	timeout, cancel time.Duration
	ends            time.Duration
	err, cause      error
}{
	{"a short timeout", 30 * ms, never, 30 * ms, exceeded, exceeded},
	{"a long timeout", 730 * ms, never, 730 * ms, exceeded, exceeded},
	{"canceled early", 730 * ms, 30 * ms, 30 * ms, context.Canceled, errShutdown},
	{"canceled late", 730 * ms, 430 * ms, 430 * ms, context.Canceled, errShutdown},
}

const ms = time.Millisecond

var exceeded = context.DeadlineExceeded

func canceledAfter(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithCancelCause(context.WithValue(t.Context(), valueKey{}, "value"))
	time.AfterFunc(d, func() { cancel(errShutdown) })
	return ctx
}

// A Timeout behaves like a standard context, whether or not Done is called before it ends.
func TestTimeoutEnds(t *testing.T) {
	for _, c := range timeoutCases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				parent := canceledAfter(t, c.cancel)
				idle, awaited := send.WithTimeout(parent, c.timeout), send.WithTimeout(parent, c.timeout)
				child, cancel := context.WithCancel(awaited)
				defer cancel()
				check := func(err, cause error) {
					t.Helper()
					synctest.Wait()
					for i, ctx := range []context.Context{idle, awaited, child} {
						value := ctx.Value(valueKey{})
						if ctx.Err() != err || context.Cause(ctx) != cause || value != "value" {
							t.Errorf("context %d: error %v, cause %v, value %v; want %v, %v, value",
								i, ctx.Err(), context.Cause(ctx), value, err, cause)
						}
					}
				}
				time.Sleep(c.ends - time.Nanosecond)
				check(nil, nil)
				time.Sleep(time.Nanosecond)
				check(c.err, c.cause)
			})
		})
	}
}

// A command in a batch has no timer at first, and still returns exactly when its context ends.
func TestBatchedCommandEndsWithItsTimeout(t *testing.T) {
	for _, c := range timeoutCases {
		t.Run(c.name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				p, g := gated(t, s.Client())
				g.stuck = make(chan struct{})
				alone := occupy(t, p, g)
				began, ctx := time.Now(), send.WithTimeout(canceledAfter(t, c.cancel), c.timeout)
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
			cmd.(interface{ SetVal(any) }).SetVal("lock")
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
					ctx := send.WithTimeout(t.Context(), time.Second)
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
