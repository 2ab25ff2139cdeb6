package protocol_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A tryAgain is what a cluster answers to a script of several keys while it moves their slot.
type tryAgain struct{}

func (tryAgain) Error() string { return "TRYAGAIN Multiple keys request during rehashing of slot" }
func (tryAgain) RedisError()   {}

// While a slot moves, leases in it live on, of a writer, a reader and a permit. A renewal still says no
// to an ID that does not hold the lock, and never makes a key.
func TestRenewalWhileASlotMoves(t *testing.T) {
	redistest.Each(t, func(t *testing.T, s *redistest.Server) {
		moving := s.Client()
		refuse := func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if redistest.IsScript(cmd) && cmd.Args()[2] != 1 { // the number of keys
				cmd.SetErr(tryAgain{})
				return cmd.Err()
			}
			return next(ctx, cmd)
		}
		moving.AddHook(redistest.Hook{Process: refuse})
		whole, l := newLock(t, s.Client()), newLock(t, moving)
		for _, mode := range []protocol.Mode{protocol.Write, protocol.Read, protocol.Permit} {
			s.Do("FLUSHALL")
			renewal := protocol.Renewal{ID: "a", Mode: mode, Token: 1, TTL: 2 * ttl}
			if _, err := l.Renew(t.Context(), renewal); !errors.Is(err, protocol.ErrNotHeld) || len(s.Keys()) > 0 {
				t.Errorf("mode %v: a free lock: %v, and %q are left", mode, err, s.Keys())
			}
			r := protocol.Request{ID: "a", Mode: mode, Limit: 1, TTL: ttl}
			if g, err := whole.Acquire(t.Context(), r); err != nil || !g.Granted {
				t.Fatal(g, err)
			}
			answer := make(chan error, 1)
			l.RenewLater(t.Context(), renewal, func(_ bool, err error) { answer <- err })
			if err := <-answer; err != nil || !about(s.TTL(key), 2*ttl) {
				t.Errorf("mode %v: %v; the lock lives for %v, want %v", mode, err, s.TTL(key), 2*ttl)
			}
			if fence := s.TTL("warlock:{" + key + "}:fence"); fence < protocol.FloorLifetime+ttl+time.Second {
				t.Errorf("mode %v: the fence lives for %v", mode, fence)
			}
			if err := l.Extend(t.Context(), "a", 3*ttl); err != nil || !about(s.TTL(key), 3*ttl) {
				t.Errorf("mode %v: an extension by ID: %v; %v are left", mode, err, s.TTL(key))
			}
			renewal.ID = "b"
			if _, err := l.Renew(t.Context(), renewal); !errors.Is(err, protocol.ErrNotHeld) {
				t.Errorf("mode %v: another ID: %v", mode, err)
			}
		}
	})
}
