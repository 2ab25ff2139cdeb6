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
--          5. 3 arrays for each page of the queue, in their order: the ID and the place
--             of each waiter; their records; their channels that have no subscriber
--          6. how many waiters there are beside these, the dead counted
--          7. the server's time (us)
--
-- The client reads the records, and leaves out the dead: that would double the time of this
-- script. So the pages have as many waiters more as may be dead, up to twice ARGV[1] in all.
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

-- Returns those channels of ids that have no subscriber, and how many of ids use them. It
-- returns none if the client may not ask.
local function unheard(ids)
  local channels, users, index, sub = {}, {}, {}, string.sub
  for i = 1, #ids do
    local mailbox = sub(ids[i], 1, 37) -- the UUID, and its colon
    local n = index[mailbox]
    if not n then
      n = #channels + 1
      index[mailbox], channels[n], users[n] = n, channel(ids[i]), 0
    end
    users[n] = users[n] + 1
  end
  local counts, silent, sum = redis.pcall('PUBSUB', 'NUMSUB', unpack(channels)), {}, 0
  for n = 1, #channels do
    if counts[2 * n] == 0 then -- an error has no parts
      silent[#silent + 1], sum = channels[n], sum + users[n]
    end
  end
  return silent, sum
end

local function waiters()
  local pages, seen = {}, 0
  local count = lenient('ZCARD', QUEUE) or 0
  local dead = count > LIMIT and lenient('ZCOUNT', DEADLINES, '-inf', int(now_ms)) or 0
  while seen < math.min(count, LIMIT + dead, 2 * LIMIT) do
    local queued, ids = redis.call('ZRANGE', QUEUE, seen, seen + PAGE - 1, 'WITHSCORES'), {}
    for i = 1, #queued / 2 do
      ids[i] = queued[2 * i - 1]
    end
    local silent, users = unheard(ids)
    table.insert(pages, queued)
    table.insert(pages, lenient('HMGET', WAITERS, unpack(ids)) or {})
    table.insert(pages, silent)
    seen, dead = seen + #ids, dead + users
  end
  return pages, count - seen
end

local mode, held_by, more_holders = holders()
local waiting, more_waiting = waiters()
local fence = lenient('GET', FENCE)
return {mode, fence or '', held_by, more_holders, waiting, more_waiting, now}
