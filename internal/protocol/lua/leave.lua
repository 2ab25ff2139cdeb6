-- leave.lua: the end of a reader's share, and of a wait.
--
-- A lock may be free earlier than its waiters know: its holder has unlocked it, and it stays
-- taken for a while, or some readers have left. The first 2 live waiters are told. So if one of
-- them dies, the other still comes in time. If one of them leaves, the next is told.
--
-- Uses: ID expire_with_readers live_waiter remove wake

-- Ends the share of ID, or takes ID out of the queue if it has none. Reports
-- whether ID had a share, and whether readers still hold the lock.
local function leave(now)
  local deadline = redis.call('ZSCORE', READERS, ID)
  if not deadline then
    remove(ID)
    return false, expire_with_readers(now)
  end
  redis.call('ZREM', READERS, ID)
  return tonumber(deadline) > math.floor(now / 1000), expire_with_readers(now)
end

local ASKS_WITHIN = 4000 -- ms: a waiter asks that often, and in each third of its ttl

-- Wakes the first live waiters, `most` at most, if the lock expires before they ask by
-- themselves. It looks at the first `among` in the queue.
local function hurry(now, among, most)
  local left = redis.call('PTTL', LOCK)
  for _, id in ipairs(left >= 0 and lenient('ZRANGE', QUEUE, 0, among - 1) or {}) do
    local waiter = most > 0 and live_waiter(id, now)
    if waiter then
      most = most - 1
      if left < math.min(waiter.ttl / 3, ASKS_WITHIN) then
        wake(id)
      end
    end
  end
end
