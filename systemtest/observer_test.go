package systemtest

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// Renewals, and the loss of a lease, are told with what was left, and why.
func TestObserverOfALease(t *testing.T) {
	t.Parallel() // it mostly waits
	const ttl = 4 * time.Second
	for name, newFace := range locktest.Faces {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			n, m := new(locktest.Notebook), new(locktest.Notebook)
			f := newFace(s.Client(), ttl, warlock.WithObserver(n))
			locktest.LockFace(t, f)
			redistest.Eventually(t, func() bool { return len(n.Copied()) >= 2 }, "it was renewed")
			events := n.Take()
			e := events[1]
			if e.Kind != warlock.EventRenewed || e.Slack <= 0 || e.Slack > ttl*5/6 {
				t.Errorf("the event is %v, %+v", e.Kind, e)
			}
			for _, e := range events {
				if e.TTL != ttl {
					t.Errorf("%v has the ttl %v", e.Kind, e.TTL)
				}
			}
			s.Do("DEL", locktest.Key)
			redistest.Eventually(t, func() bool { return len(n.Copied()) >= 1 }, "it was lost")
			f.Unlock()
			events = slices.DeleteFunc(n.Take(), func(e warlock.Event) bool {
				return e.Kind == warlock.EventRenewed // just before
			})
			if got := locktest.KindsOf(events); got != "lost, released" {
				t.Fatalf("the events are %q", got)
			}
			for _, e := range events {
				if !errors.Is(e.Err, warlock.ErrLeaseLost) || e.Held <= 0 || e.TTL != 0 {
					t.Errorf("the event is %+v", e)
				}
			}
			down := newFace(s.Client(locktest.Impatient, func(o *redis.Options) { o.DialerRetries = 1 }),
				ttl, warlock.WithObserver(m))
			locktest.LockFace(t, down)
			s.Kill()
			redistest.Eventually(t, func() bool {
				return strings.Contains(locktest.KindsOf(m.Copied()), "lost")
			}, "it was lost")
			got := locktest.KindsOf(m.Take())
			if !strings.Contains(got, "renewal failed") || !strings.HasSuffix(got, "lost") {
				t.Errorf("the events are %q", got)
			}
			down.Unlock()
		})
	}
}
