package protocol_test

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// noting stands before a script. It notes each large number among the arguments of a command,
// in a key named numbers. Redis 7.2.0 writes such a number as 2e+08, which PEXPIRE refuses.
// The script has to pass a text.
const noting = `
local function noting(call)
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
local redis = {call = noting(redis.call), pcall = noting(redis.pcall)}
`

// noteNumbers lets the test fail if a script of client gives a command a large number.
func noteNumbers(t *testing.T, client redis.UniversalClient) {
	changeScripts(client, func(source string) string { return noting + source })
	t.Cleanup(func() {
		for argument, value := range client.HGetAll(context.Background(), "numbers").Val() {
			t.Errorf("a script passes the number %s as the argument %s: use int", value, argument)
		}
	})
}

// changeScripts has client run each script as change returns it.
func changeScripts(client redis.UniversalClient, change func(source string) string) {
	var changed sync.Map // the new hash of each script that was sent, by its own
	edit := func(cmd redis.Cmder) {
		switch args := cmd.Args(); cmd.Name() {
		case "evalsha":
			hash, ok := changed.Load(args[1])
			if !ok {
				hash = strings.Repeat("0", 40) // of no script, so that the source is sent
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
