-- renew.lua: let a lease live longer, if the ID still holds the lock or a
-- share.
--
-- KEYS     see lock.lua
-- ARGV[1]  the ID of the lease
-- ARGV[2]  the ttl of the lease from now (ms)
-- ARGV[3]  the ttl of the fence from now (ms), see acquire.lua
-- ARGV[4]  the token of the lease. 0: the caller does not know it. Then the
--          lock may have no fence, as after a plain SET NX PX.
-- ARGV[5]  p: the ID has a permit. w or r: the caller asks whether others wait
-- reply    0: the ID does not hold the lock
--          1: renewed
--          2: renewed, and others wait. The ID is a reader's or has a permit, is told of
--          others (see flagged), or asks
--          3, 4: as 1 and 2, but the script may have run no PEXPIRE (see rights.go)
--
--  1. The script never creates the lock.
--  2. It says no only on a master.
--  3. It never shortens a lease. So a request that arrives after a later one
--     does no harm.

--include lock.lua
--include values.lua
--include share.lua

local ID, TTL, FENCE_TTL, TOKEN = ARGV[1], ARGV[2], ARGV[3], ARGV[4]

local holder = redis.call('GET', LOCK)
local shared = is_shared(holder)
if shared then
  local time = redis.call('TIME')
  local now = time[1] * 1000000 + time[2]
  drop_expired(now) -- a removal comes first, see there
  if not redis.call('ZSCORE', READERS, ID) then
    only_on_master()
    return 0
  end
  local failed = give_share(ID, TTL, now)
  if failed then
    return failed
  end
elseif holder == ID then
  prolong(LOCK, TTL)
  if ARGV[5] == 'p' then
    local time = redis.call('TIME')
    admit_others(ID, TTL, time[1] * 1000000 + time[2]) -- if that fails, the ID holds the lock alone
  end
else
  only_on_master()
  return 0
end

local prolonged
if TOKEN ~= '0' and redis.call('PTTL', FENCE) == -2 then
  -- The fence was evicted or deleted. The holder's token is the last one.
  redis.call('SET', FENCE, TOKEN, 'PX', FENCE_TTL)
else
  prolonged = prolong(FENCE, FENCE_TTL)
end
local waiting = (shared or ARGV[5] or flagged(ID, 'r')) and (lenient('ZCARD', QUEUE) or 0) > 0
return (waiting and 2 or 1) + (prolonged and 0 or 2)
