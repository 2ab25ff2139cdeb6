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

// A quorum needs none of the newer options of commands.
func TestOldServers(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		p := s.process()
		for _, client := range p.clients {
			redistest.AsOldRedis(client.(*redis.Client))
		}
		warmUp(t, p.mutex())
		s.wantOnlyFences(t)
	})
}

// A reader that a waiting writer keeps from joining other readers is told so.
func TestReaderBehindAWriter(t *testing.T) {
	inBubble(t, func(t *testing.T, s servers) {
		reader, writer := s.process().reader(), s.process().mutex()
		locktest.MustLock(t, reader)
		written := start(t, writer.LockContext)
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := s.process().reader().LockContext(ctx)
		if !errors.Is(err, warlock.ErrNotAcquired) {
			t.Fatalf("got %v, want ErrNotAcquired", err)
		}
		locktest.Contains(t, err.Error(), "a writer is waiting")
		locktest.MustUnlock(t, reader)
		if err := <-written; err != nil {
			t.Fatal(err)
		}
		writer.Unlock()
	})
}
