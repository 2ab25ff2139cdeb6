-- voter/release.lua: give the lock back on one server of a quorum. A release proposes a token with
-- which each server hands the lock off to the first waiter, if that writes. A majority of
-- the servers mostly have one waiter first, which has the lock then. Else the waiter is told,
-- and asks all servers.
--
-- KEYS     see lock.lua
-- KEYS[7]  memory, see memory.lua
-- ARGV[1] to ARGV[8] as in voter/acquire.lua. With a round above 0 the ID stays in the queue, at
--          its place: it had the lock on too few servers, and waits for it
-- ARGV[9]  the token that the fence goes back to: the last one used of those reserved, or
--          the fence before a grant that was of no use. 0: it stays. -1: there was none
-- ARGV[10] concede only a grant with this fence; 0: any. An ID that has asked anew
--          since keeps what it was granted then
-- ARGV[11] the token to hand the lock off with; 0: hand it to nobody
-- ARGV[12] the memory that the client has read, ARGV[13] the run ID in it: see voter/acquire.lua
-- reply    1: conceded, by DEL
--          3: conceded without DEL, because other readers hold the lock (see rights.go)
--          0: the ID did not hold the lock, or by another grant
--
-- The first write removes data, see server/release.lua.

--include lock.lua

local ID, TTL, FENCE_TTL, RESERVE, ROUND, PLACE, COUNTED, MODE,
  LAST_USED, ONLY, TOKEN, MEMORY, RUN = unpack(ARGV)

local holder = redis.call('GET', LOCK)
local had = holder == ID
if had then
  if ONLY ~= '0' and redis.call('GET', FENCE) ~= ONLY then
    return 0
  end
  redis.call('DEL', LOCK)
  holder = false
  local may_retain = string.find(ID, '^:%d+r', 37) -- see flagged
  if ROUND == '0' and LAST_USED == '0' and not may_retain and redis.pcall('ZCARD', QUEUE) == 0 then
    return 1
  end
end

--include time.lua
--include values.lua

if had and LAST_USED == '-1' then
  redis.call('DEL', FENCE)
elseif had and LAST_USED ~= '0' then -- give back the tokens that were not used
  local ahead = math.max(0, math.ceil((LAST_USED - NOW) / 1000))
  redis.call('SET', FENCE, LAST_USED, 'PX', int(FENCE_TTL + ahead))
end

--include voter/token.lua

-- A hand-off counts only by its messages, and serves one waiter.
local function has_token(waiter)
  return proposed > floor and waiter.subscribed and not waiter.reads and remembers()
end

--include waiters.lua
--include enqueue.lua
--include share.lua
--include queue.lua
--include leave.lua

if flagged(ID, 'r') and lenient('HGET', WAITERS, BUSY) == ID then
  redis.call('HDEL', WAITERS, BUSY)
end

local shared
if is_shared(holder) then
  local ttl_before = redis.call('PTTL', LOCK)
  had, shared = leave(now)
  holder = shared and holder
  if had and shared and redis.call('PTTL', LOCK) < ttl_before then
    hurry(now, 1, 1) -- 2 waiters would split the votes
  end
elseif not had then
  remove(ID)
end
if ROUND ~= '0' then
  enqueue(FEW) -- how many wait is not known
end
if shared or not holder then
  hand_off({now = now, shared = holder, wakes = FEW})
end
return had and (shared and 3 or 1) or 0
