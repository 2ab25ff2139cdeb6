package quorum_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Each request has its own Mutex, and each process is nearest to another server. The servers still
// agree on whom to pass over, so the key serves 80 % of what hand-offs allow.
func TestPromiseOverloadDoesNotStopAQuorum(t *testing.T) {
	const (
		work, trip = 6 * ms, 4 * ms
		interval   = (work + trip) / 10
		wait, span = 150 * ms, 300 * ms
	)
	redistest.AllowPoolWaits(t)
	inBubble(t, func(t *testing.T, s servers) {
		processes := []*process{s.process(), s.process(), s.process()}
		for i, p := range processes {
			for j, link := range p.links {
				link.SetDelay(time.Duration(1+(i+j)%3) * trip / 4)
			}
			warmUp(t, p.mutex())
		}
		var served atomic.Int64
		var group sync.WaitGroup
		for i, start := 0, time.Now(); time.Since(start) < 2*wait+span; i++ {
			m := processes[i%3].mutex(warlock.WithMaxWait(wait))
			group.Go(func() {
				err := m.Do(t.Context(), func(context.Context) error {
					if d := time.Since(start) - 2*wait; d >= 0 && d < span {
						served.Add(1)
					}
					time.Sleep(work)
					return nil
				})
				if err != nil && !errors.Is(err, warlock.ErrNotAcquired) {
					t.Errorf("%v, want the error of a busy lock", err)
				}
			})
			time.Sleep(interval)
		}
		group.Wait()
		t.Logf("served %d", served.Load())
		if capacity := int64(span / (work + trip)); 10*served.Load() < 8*capacity {
			t.Errorf("served %d, but the capacity is %d", served.Load(), capacity)
		}
		time.Sleep(2 * trip)
		s.wantOnlyFences(t)
	})
}
