-- server/joint.lua: serve the requests of several locks at once, as far as they are
-- simple. The script leaves all others alone: they must ask by their own
-- scripts.
--
-- KEYS     3 for each request: the lock, its fence and its queue, as in
--          lock.lua
-- ARGV     5 for each request
--          1. which script the request stands for: acquire, renew or release
--          2. to 5. the first arguments of that script
-- reply    a number for each request
--          0: not served
--          acquire: the fencing token. renew: 1 or 3, as in renew.lua. release: 1
--
--  1. A request is simple if nobody waits for the lock, and no reader holds it
--     or asks for it. The caller sends only releases that have one argument in
--     release.lua: none that gives tokens back, and none of an ID that retains.
--  2. If a command fails, its request is not served. If the final DEL fails, the whole
--     script does, and the caller repeats every request by its own script. Either way,
--     the caller gets the error from there.
--  3. A request of an ID that holds the lock already is not simple: another
--     request of that ID was carried out before.

--include lock.lua
--include time.lua
--include values.lua
--include server/token.lua

local now = tonumber(NOW)

local function acquire(id, ttl, fence_ttl, reserve)
  if redis.call('ZCARD', QUEUE) > 0 or not redis.call('SET', LOCK, id, 'NX', 'PX', ttl) then
    return 0
  end
  local token, failed = next_token(fence_ttl, reserve ~= '' and reserve or '0')
  if failed then -- no lease without a token
    redis.call('DEL', LOCK)
    return 0
  end
  return token == NOW and now or tonumber(token)
end

local function renew(id, ttl, fence_ttl, token)
  if redis.call('GET', LOCK) ~= id or flagged(id, 'r') and redis.call('ZCARD', QUEUE) > 0 then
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

local released = {} -- one DEL for all is faster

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
