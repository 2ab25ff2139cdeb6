package contract_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// delayOneReply returns a hook that holds back the reply to the next script of a lock, for long
// enough that the script is sent again.
func delayOneReply(t *testing.T) redistest.Hook {
	var delayed atomic.Bool
	t.Cleanup(func() {
		if !delayed.Load() {
			t.Error("no reply was delayed")
		}
		time.Sleep(time.Minute) // for the copies
	})
	return redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if redistest.LockArgs(cmd) != nil && !delayed.Swap(true) {
				defer time.Sleep(1200 * time.Millisecond)
			}
			return next(ctx, cmd)
		},
	}
}

// The hook adds no prefix to pipelines, so the requests of a batch are sent one by one. The
// first is sent twice. Its reply must not count for the second, which has not been sent at all.
func TestPromiseResentRequestAnswersOnlyItself(t *testing.T) {
	for _, resent := range []string{"acquisition", "release"} {
		t.Run(resent, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				const prefix = "app:"
				client := redistest.Variants["hook without pipelines"](s.Client(), prefix)
				// With a plain client, an acquisition would time out before its copy is sent.
				client = redistest.Wrapper{UniversalClient: client}
				k := warlock.NewKeyed(client, locktest.Prefix, time.Minute)
				mustMatch(t, k.Do(t.Context(), "warm", noWork), nil)
				ids := []string{"a", "b"}
				wantHeld := func(want bool) {
					for _, id := range ids {
						if held := s.Get(prefix+locktest.Prefix+id) != ""; held != want {
							t.Errorf("%s is held in Redis: %v, want %v", id, held, want)
						}
					}
				}
				if resent == "acquisition" {
					client.AddHook(delayOneReply(t))
				}
				unlock, err := k.LockAll(t.Context(), ids...)
				if err != nil {
					t.Fatal(err)
				}
				wantHeld(true)
				if resent == "release" {
					client.AddHook(delayOneReply(t))
				}
				unlock()
				wantHeld(false)
			})
		})
	}
}
