package redistest

import "github.com/redis/go-redis/v9"

// oldRedis shadows a script's redis with one that spoils the options that came with Redis 6.0 or
// later, so that the server reports a syntax error.
const oldRedis = `
local added = {
  SET = {KEEPTTL = true, GET = true, PXAT = true, EXAT = true},
  ZADD = {GT = true, LT = true},
  ZRANGE = {BYSCORE = true, BYLEX = true, REV = true, LIMIT = true},
  PEXPIRE = {NX = true, XX = true, GT = true, LT = true},
}
local function without_added(call)
  return function(...)
    local args = {...}
    for i = 3, #args do
      if added[args[1]] and added[args[1]][args[i]] then
        return call('SET', args[2], '', 'UNKNOWN')
      end
    end
    return call(...)
  end
end
local redis = {
  call = without_added(redis.call), pcall = without_added(redis.pcall),
  error_reply = redis.error_reply,
}
`

// AsOldRedis makes the scripts of client fail where they would on Redis 5.0, and returns client.
func AsOldRedis(client *redis.Client) *redis.Client {
	ChangeScripts(client, func(source string) string { return oldRedis + source })
	return client
}
