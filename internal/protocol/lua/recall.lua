-- recall.lua refuses ID and asks the holders to give up the lock.
--
-- A holder with the flag r (see has_flag) may retain the lock while no goroutine
-- uses it. It releases an idle lock when it is recalled:
--  1. The first waiter, and only the first, wakes it on every request.
--  2. A request that does not queue (TryLock) notifies it and retries shortly.
--     The holder either releases the lock or runs inuse.lua.
--
-- Uses: IN_USE IS_READER LOCK MAX_HOLDER MAX_NOTIFIED NOW QUEUE READERS READ_MARKER
-- Uses: ROUND WAITERS ahead call_or_nil has_flag notify position refuse wake
-- Defines: RECALLED notify_readers recall_idle refuse_and_recall

local RECALLED = 2 -- see server/acquire.lua

-- Notifies readers that a writer is waiting, so that their processes stop
-- admitting local readers. Each call covers at most MAX_NOTIFIED holders; the rest
-- find out at their next renewal. Reports whether all of those can publish.
-- readers is false for a semaphore, whose holders admit nobody locally and so
-- need no notification.
local function notify_readers(readers)
  local last = redis.call('ZCARD', READERS) - MAX_NOTIFIED
  local from = last > 0 and math.floor(NOW / 1000) % (last + 1) or 0
  local hands_off = true
  for _, id in ipairs(redis.call('ZRANGE', READERS, from, from + MAX_NOTIFIED - 1)) do
    if readers then
      wake(id)
    end
    hands_off = hands_off and not has_flag(id, 'm')
  end
  return hands_off
end

-- Recalls the lock for a request that does not queue. Returns false and notifies
-- nobody if a holder is known to be using it, or if there are too many holders.
local function recall_idle(holder, shared)
  local holders = {holder}
  local in_use = call_or_nil('HGET', WAITERS, IN_USE)
  if shared then
    if redis.call('ZCARD', READERS) > MAX_NOTIFIED or
      in_use and redis.call('ZSCORE', READERS, in_use) then
      return false
    end
    holders = redis.call('ZRANGE', READERS, 0, -1)
  end
  for _, id in ipairs(holders) do
    if not has_flag(id, 'r') or id == in_use then
      return false
    end
  end
  for _, id in ipairs(holders) do
    notify(id, '0', '1')
  end
  return true
end

-- Refuses ID and, where needed, recalls the lock from its writer or readers.
local function refuse_and_recall(holder, shared, more)
  if ROUND == '0' and redis.call('ZCARD', QUEUE) == 0 and recall_idle(holder, shared) then
    return {redis.call('PTTL', LOCK), RECALLED, 0, 1, string.sub(holder, 1, MAX_HOLDER)}
  end
  if not shared then
    return refuse(holder, nil, more)
  end
  local hands_off = true
  local readers = holder == READ_MARKER
  if position > 0 and not ahead and not (IS_READER and readers) then
    hands_off = notify_readers(readers)
  end
  return refuse(redis.call('ZRANGE', READERS, -1, -1)[1] or holder, hands_off, more)
end
