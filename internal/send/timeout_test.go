package send_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/send"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A command returns exactly at its deadline, whether it waits for a batch or is in one.
func TestBatchedCommandEndsAtItsDeadline(t *testing.T) {
	for _, timeout := range []time.Duration{time.Millisecond, time.Second} {
		redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
			p, g := gated(t, s.Client())
			g.stuck = make(chan struct{})
			alone := occupy(t, p, g)
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began, err := time.Now(), p.Send(ctx, send.Echo("lock")).Err
			if took := time.Since(began); took != timeout || !errors.Is(err, ctx.Err()) {
				t.Errorf("Send = %v after %v, want a timeout after %v", err, took, timeout)
			}
			close(g.stuck)
			close(g.opened)
			alone.Wait()
		})
	}
}
