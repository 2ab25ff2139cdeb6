-- server/multikey.lua runs the uncontended requests of several locks in one
-- call. It skips all other requests, which the client then sends individually.
--
-- KEYS     3 per request: the lock, its fence and its queue (see lock.lua)
-- ARGV     5 per request: the op ("acquire", "renew" or "release"), then the
--          first four arguments of that op's own script
-- reply    one number per request, 0 if it was skipped. Otherwise the fencing
--          token for acquire, 1 or 3 for renew (see renew.lua), 1 for release
--
--  1. Only writers are served, and an acquire or release only if the queue is
--     empty. The client only sends releases that need no ARGV[2] in release.lua:
--     those that return no tokens and whose ID does not retain the lock.
--  2. A request is skipped if one of its commands fails. If the final DEL fails,
--     the whole script does, and the client resends every request individually.
--     Either way, the client gets the error from the op's own script.
--  3. An acquire by the current holder is a duplicate, and is skipped.

--include lock.lua
--include time.lua
--include util.lua
--include server/token.lua

local now = tonumber(NOW)

local function acquire(id, ttl, fence_ttl, reserve)
  if redis.call('ZCARD', QUEUE) > 0 or not redis.call('SET', LOCK, id, 'NX', 'PX', ttl) then
    return 0
  end
  local token, failure = next_token(fence_ttl, reserve ~= '' and reserve or '0')
  if failure then -- no lease without a token
    redis.call('DEL', LOCK)
    return 0
  end
  return token == NOW and now or tonumber(token)
end

local function renew(id, ttl, fence_ttl, token)
  if redis.call('GET', LOCK) ~= id or has_flag(id, 'r') and redis.call('ZCARD', QUEUE) > 0 then
    return 0
  end
  local fence_left = redis.call('PTTL', FENCE)
  if fence_left == -2 and token ~= '0' then
    return 0
  end
  local aged = redis.call('PTTL', LOCK) < tonumber(ttl)
  if aged then
    redis.call('PEXPIRE', LOCK, ttl)
  end
  if fence_left < tonumber(fence_ttl) then
    redis.call('PEXPIRE', FENCE, fence_ttl)
  end
  return aged and 1 or 3
end

local released = {} -- deleted together, which is faster

local function release(id)
  if redis.call('GET', LOCK) ~= id or redis.call('ZCARD', QUEUE) > 0 then
    return 0
  end
  released[#released + 1] = LOCK
  return 1
end

local serve = {acquire = acquire, renew = renew, release = release}
local replies = {}
for i = 1, #KEYS / 3 do
  LOCK, FENCE, QUEUE = KEYS[3 * i - 2], KEYS[3 * i - 1], KEYS[3 * i]
  local at = 5 * i - 4
  local done, reply = pcall(
    serve[ARGV[at]], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3], ARGV[at + 4])
  replies[i] = done and reply or 0
end
if released[1] then
  redis.call('DEL', unpack(released))
end
return replies
