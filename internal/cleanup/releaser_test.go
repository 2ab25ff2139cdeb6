package cleanup

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/warlock-go/warlock/internal/protocol"
)

type silentBackend struct{ Backend }

func (silentBackend) End(string) {}

// A request gets the time that Delay leaves it, even if the process has paused meanwhile.
func TestReleaseAfterAPauseInItsDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rest = 500 * time.Millisecond
		request := protocol.NewReleaseFunc(func(ctx context.Context) error {
			if deadline, _ := ctx.Deadline(); time.Until(deadline) != rest {
				t.Errorf("the request has %v, want %v", time.Until(deadline), rest)
			}
			return nil
		})
		pause := func(timeout time.Duration) time.Duration {
			time.Sleep(2 * timeout)
			return rest
		}
		r := Releaser{Queue: new(ReleaseQueue), Backend: silentBackend{}}
		u := Unlock{Request: request, Deadline: time.Now().Add(time.Second), Delay: pause}
		if err := r.Release(t.Context(), RemoteID{ID: "id"}, u); err != nil {
			t.Error(err)
		}
	})
}
