package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// calls returns each way in which p can lock the key under a context, by name.
func (p *process) calls() map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"a wait": p.mutex().LockContext, "a try": refused(p.mutex().TryLockContext),
		"with epochs": p.guardedMutex().LockContext, "a reader": p.reader().LockContext,
		"DoAll": func(ctx context.Context) error {
			return p.keyed().DoAll(ctx, []string{locktest.ID, "43"},
				func(context.Context) error { return nil })
		},
	}
}

// Promise: a canceled call does not report an outage while a majority is healthy.
func TestPromiseCancellationIsNotAnOutage(t *testing.T) {
	for down := range 2 {
		t.Run(fmt.Sprint(down, " down"), func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process(failFast)
				for i, link := range p.links {
					link.SetDelay(5 * ms)
					if i < down {
						link.Down()
					}
				}
				for name, call := range p.calls() {
					ctx, cancel := context.WithCancel(t.Context())
					time.AfterFunc(ms, cancel)
					err := call(ctx)
					if !errors.Is(err, context.Canceled) || errors.Is(err, warlock.ErrUnavailable) {
						t.Errorf("%s: got %v, want only a cancellation", name, err)
					}
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

// A canceled call reports an outage once a majority refuses connections, or owes a reply.
func TestCancellationWithoutAMajority(t *testing.T) {
	for name, fail := range map[string]func(*redistest.Link){
		"down": (*redistest.Link).Down, "frozen": (*redistest.Link).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s servers) {
				p := s.process()
				warmUp(t, p.mutex())
				for _, link := range p.links[1:] {
					fail(link)
					defer link.Thaw()
				}
				var err error
				for range 2 { // the first leaves a request without a reply
					ctx, cancel := context.WithCancel(t.Context())
					time.AfterFunc(50*ms, cancel)
					err = p.mutex().LockContext(ctx)
					time.Sleep(time.Second)
				}
				if !errors.Is(err, context.Canceled) || !errors.Is(err, warlock.ErrUnavailable) {
					t.Errorf("got %v, want a cancellation and an outage", err)
				}
			})
		})
	}
}

// The log names the version that one old server lacks.
func TestOneServerTooOld(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p, log := s.process(), new(redistest.Log)
		redistest.AsRedis60(p.clients[0].(*redis.Client))
		m := p.mutex(warlock.WithLogger(log.Logger()))
		for range 4 {
			warmUp(t, m)
		}
		locktest.Contains(t, log.String(), "is not voting", "locks need Redis 6.2")
	})
}

// On Redis 6.0, every call fails with an error that names the version needed.
func TestRedisTooOld(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		for _, client := range p.clients {
			redistest.AsRedis60(client.(*redis.Client))
		}
		for name, call := range p.calls() {
			err := call(t.Context())
			if err == nil || errors.Is(err, warlock.ErrUnavailable) {
				t.Fatalf("%s: got %v, want a permanent error", name, err)
			}
			locktest.Contains(t, err.Error(), "locks need Redis 6.2")
			s.wantOnlyFences(t)
		}
	})
}
