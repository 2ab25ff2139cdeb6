package protocol_test

import (
	"context"
	"strings"
	"sync"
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
	changeScripts(client, func(source string) string { return numberRecorder + source })
	t.Cleanup(func() {
		for argument, value := range client.HGetAll(context.Background(), "numbers").Val() {
			t.Errorf("a script passes the number %s as argument %s: use int()", value, argument)
		}
	})
}

// changeScripts makes client rewrite the source of each script with change.
func changeScripts(client redis.UniversalClient, change func(source string) string) {
	var changed sync.Map // original hash to rewritten hash
	edit := func(cmd redis.Cmder) {
		switch args := cmd.Args(); cmd.Name() {
		case "evalsha":
			hash, ok := changed.Load(args[1])
			if !ok {
				hash = strings.Repeat("0", 40) // an unknown hash forces the source to be sent
			}
			args[1] = hash
		case "eval":
			source := args[1].(string)
			args[1] = change(source)
			changed.Store(redis.NewScript(source).Hash(), redis.NewScript(args[1].(string)).Hash())
		}
	}
	client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			edit(cmd)
			return next(ctx, cmd)
		},
		Pipeline: func(ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook) error {
			for _, cmd := range cmds {
				edit(cmd)
			}
			return next(ctx, cmds)
		},
	})
}
