package contract_test

import (
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The plain-use matrix is the same on a server that lacks the newer options of commands.
func TestPlainUseOnOldRedis(t *testing.T) {
	want := plainMatrix(t)
	old := func(c *redis.Client) redis.UniversalClient { return redistest.AsOldRedis(c) }
	for _, call := range plainCalls {
		checkRowOfClient(t, want, call, "Keyed", plainVariant{client: old})
	}
}

// Lock waits through an unknown error only if its client has been served a lock. Loading the script
// that cleans up after a failed attempt does not count.
func TestLoadingAScriptIsNotBeingServed(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client()
		redistest.ChangeScripts(client, func(source string) string {
			if protocol.ScriptFile(redis.NewScript(source).Hash()) == "server/acquire.lua" {
				return "return redis.error_reply('ERR something new')"
			}
			return source
		})
		m := mutexOf(client)
		m.TryLock()
		s.WaitIdle()
		panicked := locktest.Go(func() error { return errors.New(locktest.PanicText(m.Lock)) })
		err := locktest.WaitWithin(t, 4*time.Second, panicked, "Lock panics")
		locktest.Contains(t, err.Error(), "something new")
	})
}
