-- refuse.lua: refuse an ID.
--
-- Uses: ahead place reachable requeued wake

-- Returns a refusal, as acquire.lua describes it. will_tell says whether the holders
-- hand the lock off and tell the next waiter; nil: one ID holds, which says so. more: ID
-- is to ask again at once, because the queue has waiters that this call did not look at.
-- left: ms until ID may have the lock; nil: until the lock expires.
local function refuse(holder, will_tell, more, left)
  if ahead then -- it gets the lock first, and tells ID
    will_tell = not flagged(ahead, 'm')
  elseif will_tell == nil then -- else the ID is of another program, or may not publish
    will_tell = flagged(holder, '')
    if not will_tell and flagged(holder, 'r') then
      will_tell = true
      if place > 0 then
        wake(holder)
      end
    end
  end
  local remaining = more and 0 or left or redis.call('PTTL', LOCK)
  holder = string.sub(holder, 1, 256)
  local found = (reachable and 1 or 0) + (requeued and 2 or 0)
  return {remaining, will_tell and 1 or 0, place, found, holder}
end
