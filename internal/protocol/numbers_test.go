package protocol_test

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// numberRecorder is prepended to a script. It records each large number passed to
// a command in the hash "numbers". Redis 7.2.0 formats such a number as 2e+08,
// which PEXPIRE rejects, so scripts must pass a string.
const numberRecorder = `
local function recording(call)
  return function(...)
    for i = 1, select('#', ...) do
      local v = select(i, ...)
      if type(v) == 'number' and v > 9999 or string.find(v, '^%(?[%d.]+e%+%d+$') then
        redis.call('HSET', 'numbers', (...) .. ' ' .. i, v)
      end
    end
    return call(...)
  end
end
local redis = {call = recording(redis.call), pcall = recording(redis.pcall)}
`

// forbidLargeNumbers fails the test if a script passes a large number to a command.
func forbidLargeNumbers(t *testing.T, client redis.UniversalClient) {
	redistest.ChangeScripts(client, func(source string) string { return numberRecorder + source })
	t.Cleanup(func() {
		for argument, value := range client.HGetAll(context.Background(), "numbers").Val() {
			t.Errorf("a script passes the number %s as argument %s: use int()", value, argument)
		}
	})
}
