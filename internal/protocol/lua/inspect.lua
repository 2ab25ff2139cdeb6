-- inspect.lua lists the holders and waiters of a lock. It is read-only.
--
-- KEYS     see lock.lua
-- ARGV[1]  the maximum number of holders, and of queue entries, to list
-- reply    an array of 10
--          1. "free", "read", "write" or "permit"
--          2. the last fencing token as a string, or "" if unknown
--          3. the holders, latest expiry first. Two values each: the ID and its
--             remaining TTL (ms), which is -1 if it never expires
--          4. the number of holders not listed
--          5. the server time (us)
--          6. the first ARGV[1] entries of the queue, dead or alive. Two values
--             each: the ID and its position
--          7. the waiter record of each entry
--          8. the entries' channels that have no subscriber
--          9. up to ARGV[1] waiters whose deadlines are near. If the record of one
--             has timed out, it is leaving rather than dead (see waiters.lua)
--         10. the number of later entries in the queue, dead or alive
--
-- The client parses the records and filters out dead waiters, because doing so
-- here would double the run time.

--include lock.lua
--include checkkeys.lua
--include time.lua
--include util.lua
--include waiters.lua
--include share.lua

local LIMIT = tonumber(ARGV[1])
local NEAR = 600 -- ms; no waiter is leaving for longer
local MAX_ID_LEN = 4096 -- bytes; other clients can set any value

local now = tonumber(NOW)
local now_ms = math.floor(now / 1000)

local function holders()
  local holder = redis.call('GET', LOCK)
  local shared = is_shared(holder)
  if not shared then
    if not holder then
      return 'free', {}, 0
    end
    return 'write', {string.sub(holder, 1, MAX_ID_LEN), redis.call('PTTL', LOCK)}, 0
  end
  local count = redis.call('ZCOUNT', READERS, '(' .. int(now_ms), '+inf')
  local all = redis.call('ZREVRANGEBYSCORE', READERS, '+inf', '(' .. int(now_ms),
    'WITHSCORES', 'LIMIT', 0, LIMIT)
  for i = 1, #all, 2 do
    all[i] = string.sub(all[i], 1, MAX_ID_LEN)
    all[i + 1] = math.min(tonumber(all[i + 1]) - now_ms, MAX_TTL)
  end
  return count > 0 and (shared == PERMIT_MARKER and 'permit' or 'read') or 'free',
    all, count - #all / 2
end

-- Returns the channels of ids that have no subscriber. The list is empty if
-- PUBSUB is denied.
local function unsubscribed_channels(ids)
  local channels, seen = {}, {}
  for i = 1, #ids do
    local uuid = string.sub(ids[i], 1, 37) -- including the colon
    if not seen[uuid] then
      seen[uuid], channels[#channels + 1] = true, channel(ids[i])
    end
  end
  local counts, empty = redis.pcall('PUBSUB', 'NUMSUB', unpack(channels)), {}
  for i = 1, #channels do
    if counts[2 * i] == 0 then -- nil after an error
      empty[#empty + 1] = channels[i]
    end
  end
  return empty
end

-- Returns elements 6 to 10 of the reply.
local function waiters()
  local count = call_or_nil('ZCARD', QUEUE) or 0
  if count == 0 then
    return {}, {}, {}, {}, 0
  end
  local queued, ids = redis.call('ZRANGE', QUEUE, 0, LIMIT - 1, 'WITHSCORES'), {}
  for i = 1, #queued / 2 do
    ids[i] = queued[2 * i - 1]
  end
  local records = call_or_nil('HMGET', WAITERS, unpack(ids)) or {}
  local near = call_or_nil('ZRANGEBYSCORE', DEADLINES, int(now_ms + 1), int(now_ms + NEAR),
    'LIMIT', 0, LIMIT) or {}
  return queued, records, unsubscribed_channels(ids), near, count - #ids
end

local mode, held_by, more_holders = holders()
local fence = call_or_nil('GET', FENCE)
return {mode, fence or '', held_by, more_holders, now, waiters()}
