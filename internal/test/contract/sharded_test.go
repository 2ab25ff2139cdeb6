package contract_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/backoff"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// replacingPubSub is prepended to a script. It answers PUBLISH and PUBSUB with a
// fixed reply and publishes nothing.
const replacingPubSub = `
local function replacing(call, raises)
  return function(command, ...)
    if command ~= 'PUBLISH' and command ~= 'PUBSUB' then
      return call(command, ...)
    end
    local reply = %s
    if raises and type(reply) == 'table' and reply.err then
      error(reply.err)
    end
    return reply
  end
end
local redis = {call = replacing(redis.call, true), pcall = replacing(redis.pcall, false)}
`

// With sharded PUBLISH, a waiter's channel is in a different slot from the lock.
// Whether the server rejects or drops the message, waiters poll and stay FIFO.
func TestShardedPublish(t *testing.T) {
	t.Parallel()
	const ttl = time.Minute
	for name, reply := range map[string]string{
		"refused": `{err = 'ERR Script attempted to access keys that do not hash to the same slot'}`,
		"dropped": `command == 'PUBLISH' and 0 or {'channel', 0}`,
	} {
		t.Run(name, func(t *testing.T) {
			redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
				prelude, log := fmt.Sprintf(replacingPubSub, reply), new(redistest.Log)
				locks := make([]*warlock.Mutex, 3)
				calls := make([]*locktest.Pending, len(locks))
				for i := range locks {
					client := s.Client()
					redistest.ChangeScripts(client, func(s string) string { return prelude + s })
					locks[i] = warlock.NewMutex(client, locktest.Key, ttl, warlock.WithLogger(log.Logger()))
					calls[i] = locktest.Begin(t, locks[i].LockContext)
				}
				for i, mu := range locks {
					calls[i].SucceedsAfter(0, backoff.Max)
					time.Sleep(ttl / 2)
					for _, later := range calls[i+1:] {
						later.Blocked()
					}
					locktest.Unlock(t, mu)
				}
				locktest.Contains(t, log.String(), "waiters are polling")
			})
		})
	}
}
