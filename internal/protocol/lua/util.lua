-- util.lua has the constants and helpers that most scripts need.
--
-- Uses: FENCE
-- Defines: MAX_DROPPED MAX_EXACT MAX_GRANTED MAX_NOTIFIED MAX_TTL SMALL_BATCH
-- Defines: call_or_nil fence_value has_flag int

-- 2^53, below which Lua numbers are exact integers, and one year in ms.
local MAX_EXACT = 9007199254740992
local MAX_TTL = 31536000000

-- Limits on how many readers or waiters one script call notifies, drops and
-- grants. They keep a call at about 1 ms however many there are; the next call
-- continues the work. SMALL_BATCH bounds incidental scans and cleanup.
local MAX_NOTIFIED, MAX_DROPPED, MAX_GRANTED, SMALL_BATCH = 64, 64, 16, 8

-- Formats an integer. Large numbers must be passed to commands as strings, because
-- Redis 7.2.0 and Valkey 7.2.5 format 200000000 as 2e+08. %d is faster, but is
-- limited to 32 bits on some servers.
local function int(n) return string.format(n >= 0 and n < 2 ^ 31 and '%d' or '%.0f', n) end

-- Like redis.call, but returns nil if the key has the wrong type. Before Redis
-- 7.2 an ACL error does not name the denied command, so the name is added.
local function call_or_nil(...)
  local reply = redis.pcall(...)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  end
  if string.find(reply.err, 'WRONGTYPE', 1, true) then
    return nil
  elseif string.find(reply.err, "can't run this command", 1, true) then
    error(reply.err .. ' (command ' .. (...) .. ')', 0)
  end
  return redis.call(...) -- re-raise
end

-- Returns the fence as a number, or 0 if it is missing or garbage.
local function fence_value() return tonumber(call_or_nil('GET', FENCE) or 0) or 0 end

-- Reports whether id was made by this library and has the given flag. The flag
-- follows the ID's number (see id.go):
--   r   the holder may retain an idle lock, and must be notified of requests
--   m   the client cannot publish
--   ''  no flag
-- The flag is matched before the UUID because that rules out most IDs.
local function has_flag(id, flag)
  local after_uuid = 37
  return string.match(id .. '/', '^:%d+(%a?)/', after_uuid) == flag and
    string.find(id, '^%x+%-%x+%-%x+%-%x+%-%x+:') ~= nil
end
