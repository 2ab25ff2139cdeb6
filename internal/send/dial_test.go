package send_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// sendWithin sends a command, and requires its reply within d.
func sendWithin(ctx context.Context, t *testing.T, sender send.Sender, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	if err := sender.Send(ctx, send.Echo("lock")).Err; err != nil {
		t.Errorf("no reply within %v: %v", d, err)
	}
}

// sendBatch sends n commands together, and requires their replies within d.
func sendBatch(t *testing.T, sender send.Sender, n int, d time.Duration) {
	ctx, leave := send.NewBatchGroup(t.Context(), n)
	var calls sync.WaitGroup
	for range n {
		calls.Go(func() {
			defer leave()
			sendWithin(ctx, t, sender, d)
		})
	}
	calls.Wait()
}

// The first batch counts on the only idle connection, but is slower to take it than the PING that
// dials for the second. That dial hangs.
func TestPingLeavesABatchItsConnection(t *testing.T) {
	const commands = 1100 // more than one batch
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		var hang atomic.Bool
		client := s.Client(func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if hang.Load() {
					<-t.Context().Done()
				}
				return s.Dial(ctx, network, addr)
			}
		})
		client.AddHook(redistest.Hook{
			Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
				time.Sleep(time.Duration(len(cmds)))
				return next(ctx, cmds)
			},
		})
		sender := send.NewPipeline(client)
		sendBatch(t, sender, 2, time.Second) // opens a connection in each pool
		s.Link.SetDelay(ms)
		hang.Store(true)
		sendBatch(t, sender, commands, 50*ms)
	})
}

// sendEach sends n commands a microsecond apart, and requires each reply within d.
func sendEach(t *testing.T, sender send.Sender, n int, d time.Duration) *sync.WaitGroup {
	var calls sync.WaitGroup
	for range n {
		calls.Go(func() { sendWithin(t.Context(), t, sender, d) })
		time.Sleep(time.Microsecond)
	}
	return &calls
}
