-- blocks.lua: tell whether a holder blocks a live waiter. The script writes nothing.
--
-- KEYS     see lock.lua
-- ARGV[1]  the ID of the holder
-- reply    1: it does
--          0: it does not, or the ID does not hold the lock
--
-- The script looks at the head of the queue, and at the waiters whose deadlines are the
-- latest, in case all at the head are dead.

--include lock.lua
--include time.lua
--include values.lua
--include waiters.lua
--include share.lua

local ID, now = ARGV[1], tonumber(NOW)

local holder = redis.call('GET', LOCK)
local shared = is_shared(holder)
if holder ~= ID and not (shared and redis.call('ZSCORE', READERS, ID)) then
  return 0
end

local permits = shared == PERMITS and redis.call('ZCARD', READERS)

local function any_blocked(ids)
  for _, id in ipairs(ids or {}) do
    local waiter = live_waiter(id, now)
    local fits = waiter and (waiter.reads and shared == SHARED or
      waiter.limit and permits and permits < waiter.limit)
    if waiter and not fits then
      return true
    end
  end
end

if any_blocked(lenient('ZRANGE', QUEUE, 0, MOST_DROPPED - 1)) then
  return 1
end
return any_blocked(lenient('ZRANGE', DEADLINES, -FEW, -1)) and 1 or 0
