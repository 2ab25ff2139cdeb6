-- values.lua: numbers and IDs, as the keys have them, and how much a call of a script does.

local EXACT = 9007199254740992 -- 2^53: Lua counts exactly below it
local YEAR = 31536000000 -- ms: the longest ttl of a lease

-- One call of a script tells, drops, and grants the lock to, at most this many
-- readers or waiters. So it keeps the server for about 1 ms, however many there
-- are. The next call goes on with the rest.
local MOST_TOLD, MOST_DROPPED, MOST_GRANTED, FEW = 64, 64, 16, 8

local PERMITS = 'warlock:permits' -- the value of the lock while it is a semaphore that is held
local PERMIT_TOKENS = '16'        -- are reserved above that of each permit

-- Returns a whole number as text. A command takes a number that may be large only so: Redis
-- 7.2.0 and Valkey 7.2.5 write 200000000 as 2e+08. %d is faster, but has only 32 bits on some servers.
local function int(n) return string.format(n >= 0 and n < 2 ^ 31 and '%d' or '%.0f', n) end

-- Calls a command. It returns nil if the key is of another type, as if the key
-- did not exist. It raises any other error, and names a command that is denied.
local function lenient(...)
  local reply = redis.pcall(...)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  end
  if string.find(reply.err, 'WRONGTYPE', 1, true) then
    return nil
  elseif string.find(reply.err, "can't run this command", 1, true) then -- before Redis 7.2
    error(reply.err .. ' (command ' .. (...) .. ')', 0)
  end
  return redis.call(...) -- raises the error
end

-- Reports whether id has that flag, which stands behind its number, at its end or before the
-- owner's label:
--   r   the holder may keep the lock while no goroutine uses it, and is told of others that ask
--   m   the client may not publish
--   ''  none of them
-- It looks first at what is behind the UUID: most IDs need no closer look.
local function flagged(id, flag)
  local after_uuid = 37
  return string.match(id .. '/', '^:%d+(%a?)/', after_uuid) == flag and
    string.find(id, '^%x+%-%x+%-%x+%-%x+%-%x+:') ~= nil
end
