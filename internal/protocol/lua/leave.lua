-- leave.lua ends a share or a wait.
--
-- A lock can expire sooner than its waiters expect, after minhold.lua or after
-- some readers have left. The first two live waiters are then woken, so that one
-- retries in time even if the other crashes. If one leaves, the next is woken.
--
-- Uses: ID LOCK QUEUE READERS call_or_nil delete_shared expire_with_shares live_waiter
-- Uses: remove wake
-- Defines: MAX_RETRY_DELAY leave wake_early

-- Removes ID's share or, if it has none, removes ID from the queue. Reports
-- whether ID had an unexpired share, and whether other shares remain.
local function leave(now)
  local deadline = redis.call('ZSCORE', READERS, ID)
  if not deadline then
    remove(ID)
    return false, expire_with_shares(now)
  end
  local unexpired = tonumber(deadline) > math.floor(now / 1000)
  redis.call('ZREM', READERS, ID)
  if redis.call('ZCARD', READERS) == 0 then -- before any command that may be denied
    delete_shared()
    return unexpired, false
  end
  return unexpired, expire_with_shares(now)
end

-- A waiter retries after this many ms or a third of its TTL, whichever is less.
local MAX_RETRY_DELAY = 4000

-- Looks at up to count live waiters among the first depth in the queue, and
-- wakes those whose next retry could come after the lock expires. It also wakes the
-- dead ones in front of them, which may be alive: see queue.lua.
local function wake_early(now, depth, count)
  local left = redis.call('PTTL', LOCK)
  if left < 0 or left >= MAX_RETRY_DELAY then
    return
  end
  for _, id in ipairs(call_or_nil('ZRANGE', QUEUE, 0, depth - 1) or {}) do
    local waiter = live_waiter(id, now)
    if not waiter or left < waiter.ttl / 3 then
      wake(id)
    end
    count = count - (waiter and 1 or 0)
    if count == 0 then
      return
    end
  end
end
