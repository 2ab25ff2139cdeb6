package contract_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// An answer that nobody knows is waited out for 3 s, logged at once, and final
// when it has been the only answer for that long.
func TestStrangeAnswers(t *testing.T) {
	const text, final, pause = "ERR no such word", 3 * time.Second, 128 * time.Millisecond
	for name, lasts := range map[string]time.Duration{"passes": final - 1, "lasts": time.Hour} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				client, log := s.Client(locktest.NoRetries), new(redistest.Log)
				m := warlock.NewMutex(client, locktest.Key, locktest.Long, warlock.WithLogger(log.Logger()))
				locktest.LockOnce(t, m)
				s.Line.SetError(text)
				time.AfterFunc(1, func() { locktest.Contains(t, log.String(), text, "trying again") })
				time.AfterFunc(lasts, func() { s.Line.SetError("") })
				start := time.Now()
				err := m.LockContext(locktest.Within(t))
				if after := time.Since(start); after < min(lasts, final) || after > final+pause {
					t.Errorf("LockContext returned after %v", after)
				}
				switch {
				case lasts < final && err == nil:
					locktest.Unlock(t, m)
				case lasts < final || err == nil || !strings.Contains(err.Error(), text):
					t.Errorf("LockContext: %v", err)
				}
			})
		})
	}
}

// The requests of some calls go together. Each fails with the error of the connection, or of
// the hook, by which all failed.
func TestErrorsOfRequestsThatGoTogether(t *testing.T) {
	const ttl = 10 * time.Second
	refuse := redistest.Hook{
		Process: func(context.Context, redis.Cmder, redis.ProcessHook) error {
			return errors.New("refused by a hook")
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			if !redistest.IsScript(cmds[0]) { // the handshake of a connection
				return next(ctx, cmds)
			}
			return errors.New("refused by a hook")
		},
	}
	for says, begin := range map[string]func(*redistest.Server, *redis.Client){
		"WRONGPASS":         func(s *redistest.Server, _ *redis.Client) { s.Mini.RequireUserAuth("billing", "secret") },
		"refused by a hook": func(_ *redistest.Server, client *redis.Client) { client.AddHook(refuse) },
	} {
		for name, call := range map[string]func(context.Context, *redis.Client) error{
			"with WAIT": func(ctx context.Context, client *redis.Client) error {
				return warlock.NewMutex(client, locktest.Key, ttl, warlock.WithReplicas(1)).LockContext(ctx)
			},
			"in a script for several": func(ctx context.Context, client *redis.Client) error {
				_, err := warlock.NewKeyed(client, locktest.Prefix, ttl).LockAll(ctx, "a", "b", "c")
				return err
			},
		} {
			t.Run(name+", "+says, func(t *testing.T) {
				redistest.OnMiniredis(t, func(t *testing.T, s *redistest.Server) {
					client := s.Client(locktest.NoRetries, func(o *redis.Options) { o.Username, o.Password = "billing", "wrong" })
					begin(s, client)
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					err := call(ctx, client)
					if err == nil {
						t.Fatal("it is locked")
					}
					locktest.Contains(t, err.Error(), says)
				})
			})
		}
	}
}
