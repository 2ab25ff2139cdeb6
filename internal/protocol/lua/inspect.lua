-- inspect.lua: tell who holds the lock and who waits for it. The script writes
-- nothing.
--
-- KEYS     see lock.lua
-- ARGV[1]  of how many holders, and of how many waiters, to tell
-- reply    an array of 7
--          1. free, read, write, or permit
--          2. the last fencing token, as text; empty: none is known
--          3. 2 values for each holder: its ID, and the ms until its lease ends,
--             or -1 if that never ends
--          4. how many holders there are beside these
--          5. 3 values for each waiter, in their order: its ID, its mode (r, w or p),
--             and its place, as text: the time of its arrival (us)
--          6. how many waiters there are beside these, the dead counted
--          7. the server's time (us)
--
-- Of a lock that is shared, the holders with the most time left come first.

--include lock.lua
--include time.lua
--include values.lua
--include waiters.lua
--include share.lua

local LIMIT = tonumber(ARGV[1])
local PAGE = 200 -- so many waiters are looked at together
local LONGEST = 4096 -- of an ID (bytes), which anybody may have set

local now = tonumber(NOW)
local now_ms = math.floor(now / 1000)

local function holders()
  local holder = redis.call('GET', LOCK)
  local shared = is_shared(holder)
  if not shared then
    if not holder then
      return 'free', {}, 0
    end
    return 'write', {string.sub(holder, 1, LONGEST), redis.call('PTTL', LOCK)}, 0
  end
  local count = redis.call('ZCOUNT', READERS, '(' .. int(now_ms), '+inf')
  local all = redis.call('ZREVRANGEBYSCORE', READERS, '+inf', '(' .. int(now_ms),
    'WITHSCORES', 'LIMIT', 0, LIMIT)
  for i = 1, #all, 2 do
    all[i] = string.sub(all[i], 1, LONGEST)
    all[i + 1] = math.min(tonumber(all[i + 1]) - now_ms, YEAR)
  end
  return count > 0 and (shared == PERMITS and 'permit' or 'read') or 'free', all, count - #all / 2
end

-- The loops below run for each of 1000 waiters. So they call few functions, and none by a
-- global name.
local match, sub = string.match, string.sub

-- Returns the channels of some waiters, and how many subscribers each has. It returns no
-- counts if the client may not ask.
local function subscribers_of(ids)
  local channels, counts, of, known = {}, {}, {}, {}
  for i = 1, #ids do
    local mailbox = sub(ids[i], 1, 37) -- the UUID, and its colon
    if not known[mailbox] then
      known[mailbox] = channel(ids[i])
      channels[#channels + 1] = known[mailbox]
    end
    of[i] = known[mailbox]
  end
  local reply = redis.pcall('PUBSUB', 'NUMSUB', unpack(channels))
  for i = 1, #reply, 2 do -- an error has no parts
    counts[reply[i]] = reply[i + 1]
  end
  return of, counts
end

local function waiters()
  local all, seen, living = {}, 0, 0
  while living < LIMIT and seen < 2 * LIMIT do
    local queued = lenient('ZRANGE', QUEUE, seen, seen + PAGE - 1, 'WITHSCORES') or {}
    if #queued == 0 then
      break
    end
    local ids = {}
    for i = 1, #queued / 2 do
      ids[i] = queued[2 * i - 1]
    end
    local records = lenient('HMGET', WAITERS, unpack(ids)) or {}
    local channels, counts = subscribers_of(ids)
    for i = 1, #ids do
      local asked, ttl, permit, subscribed, mode =
        match(records[i] or '', '^(%d+) (%d+) (0?)%d+ %d+ (%d) ([rw])$')
      local age = asked and now - asked or -1
      if age >= 0 and age <= ttl * 1000 and (subscribed ~= '1' or counts[channels[i]] ~= 0) then
        if living < LIMIT then
          all[3 * living + 1] = ids[i]
          all[3 * living + 2] = permit == '0' and 'p' or mode
          all[3 * living + 3] = queued[2 * i]
        end
        living = living + 1
      end
    end
    seen = seen + #ids
  end
  return all, math.max(0, (lenient('ZCARD', QUEUE) or 0) - seen) + living - #all / 3
end

local mode, held_by, more_holders = holders()
local waiting, more_waiting = waiters()
local fence = lenient('GET', FENCE)
return {mode, fence or '', held_by, more_holders, waiting, more_waiting, now}
