package send_test

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Otherwise each of many failing leases would close the connections that the others have dialed.
func TestDropIdleOncePerSecond(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client, start := s.Client(), time.Now()
		direct := send.Direct(client)
		for _, step := range []struct {
			at   time.Duration
			idle uint32
		}{{0, 0}, {0, 1}, {time.Second - 1, 1}, {time.Second + 1, 0}} {
			time.Sleep(step.at - time.Since(start))
			client.Ping(t.Context())
			direct.DropIdle("k", func() {})
			if idle := client.PoolStats().IdleConns; idle != step.idle {
				t.Errorf("after %v, %d connections are left, want %d", step.at, idle, step.idle)
			}
		}
	})
}
