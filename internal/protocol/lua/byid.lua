-- byid.lua remembers the leases that were released by ID. A late request can get the
-- lock again for such an ID, and its holder must still learn that others may have had it.
--
-- The record is one field of WAITERS, which lists the IDs without their labels, latest
-- first. It lasts until the leases would have ended. It has room for over 60 IDs, so that a
-- program that releases every lease by ID does not fill the server.
--
-- Uses: LOCK WAITERS call_or_nil extend int require_master
-- Defines: RELEASED RELEASED_LENGTH entry record_release_by_id was_released_by_id

local RELEASED, RELEASED_LENGTH = 'released', 4096

local function entry(id) return '<' .. string.match(id, '^[^/]*') .. '>' end

local function was_released_by_id(id)
  return string.find(call_or_nil('HGET', WAITERS, RELEASED) or '', entry(id), 1, true) ~= nil
end

-- id must still hold the lock or a share.
local function record_release_by_id(id)
  require_master() -- remove first: see drop_expired
  local ids = entry(id) .. (call_or_nil('HGET', WAITERS, RELEASED) or '')
  if call_or_nil('HSET', WAITERS, RELEASED, string.sub(ids, 1, RELEASED_LENGTH)) then
    extend(WAITERS, int(math.max(1, redis.call('PTTL', LOCK))))
  end
end
