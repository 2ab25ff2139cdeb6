-- stop.lua: refuse an ID, and ask the holders for the lock.
--
-- A holder may keep the lock while no goroutine uses it (see flagged). It gives
-- the lock back when it is asked to:
--  1. The first waiter tells it that it waits, each time that it asks. The
--     others do not.
--  2. A request that does not queue asks it, and is repeated soon. The holder
--     gives the lock back, or answers by busy.lua.
--
-- Uses: BUSY NOW READS ROUND ahead place refuse tell wake

local ASKED = 2 -- see the reply of acquire.lua

-- Tells readers that a writer waits, so that their processes let no further
-- readers in under their shares. It tells some readers at each call if there
-- are many. A reader that is not told learns of the writer at its next renewal.
-- Reports whether each reader that it told can tell the writer when it leaves. A process that has
-- a permit need not be told: it lets nobody else in.
local function stop_readers(readers)
  local last = redis.call('ZCARD', READERS) - MOST_TOLD
  local from = last > 0 and math.floor(NOW / 1000) % (last + 1) or 0
  local will_tell = true
  for _, id in ipairs(redis.call('ZRANGE', READERS, from, from + MOST_TOLD - 1)) do
    if readers then
      wake(id)
    end
    will_tell = will_tell and not flagged(id, 'm')
  end
  return will_tell
end

-- Asks the holders, for an ID that does not queue, whether they have the lock in
-- use. Returns false, and asks nobody, if a holder has it in use for certain.
local function ask_holders(holder, shared)
  local holders = {holder}
  local busy = lenient('HGET', WAITERS, BUSY)
  if shared then
    if redis.call('ZCARD', READERS) > MOST_TOLD or
      busy and redis.call('ZSCORE', READERS, busy) then
      return false
    end
    holders = redis.call('ZRANGE', READERS, 0, -1)
  end
  for _, id in ipairs(holders) do
    if not flagged(id, 'r') or id == busy then
      return false
    end
  end
  for _, id in ipairs(holders) do
    tell(id, '0', '1')
  end
  return true
end

-- Refuses ID, for a writer that holds or for the readers.
local function refuse_any(holder, shared, more)
  if ROUND == '0' and redis.call('ZCARD', QUEUE) == 0 and ask_holders(holder, shared) then
    return {redis.call('PTTL', LOCK), ASKED, 0, 1, string.sub(holder, 1, 256)}
  end
  if not shared then
    return refuse(holder, nil, more)
  end
  local will_tell = true
  local readers = holder == SHARED
  if place > 0 and not ahead and not (READS and readers) then
    will_tell = stop_readers(readers)
  end
  return refuse(redis.call('ZRANGE', READERS, -1, -1)[1] or holder, will_tell, more)
end
