-- blocks.lua reports whether a holder blocks a live waiter. It is read-only.
--
-- KEYS     see lock.lua
-- ARGV[1]  the holder's ID
-- reply    1 if it does; 0 if it does not, or the ID does not hold the lock
--
-- It checks the head of the queue and, in case those waiters are all dead, the
-- waiters with the latest deadlines.

--include lock.lua
--include select.lua
--include checkkeys.lua
--include time.lua
--include util.lua
--include waiters.lua
--include share.lua

local ID, now = ARGV[1], tonumber(NOW)

local holder = redis.call('GET', LOCK)
local shared = is_shared(holder)
if holder ~= ID and not (shared and redis.call('ZSCORE', READERS, ID)) then
  return 0
end

local permits = shared == PERMIT_MARKER and redis.call('ZCARD', READERS)

local function any_blocked(ids)
  for _, id in ipairs(ids or {}) do
    local waiter = live_waiter(id, now)
    local has_room = waiter and (waiter.reads and shared == READ_MARKER or
      waiter.limit and permits and permits < waiter.limit)
    if waiter and not has_room then
      return true
    end
  end
end

if any_blocked(call_or_nil('ZRANGE', QUEUE, 0, MAX_DROPPED - 1)) then
  return 1
end
return any_blocked(call_or_nil('ZRANGE', DEADLINES, -SMALL_BATCH, -1)) and 1 or 0
