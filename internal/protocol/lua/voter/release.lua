-- voter/release.lua releases the lock, or returns a vote, on one server of a
-- quorum. A release proposes a token with which each server hands the lock off to
-- its first waiter, if that is a writer. Usually a majority has the same first
-- waiter, which then holds the lock. Otherwise the notified waiter sends a ballot.
--
-- KEYS     see lock.lua
-- KEYS[7]  the epoch record, see epoch.lua
-- ARGV[1] to ARGV[8] as in voter/acquire.lua. With a round above 0 the ID, which
--          won too few votes, keeps waiting at its position
-- ARGV[9]  the value to reset the fence to: the last reserved token that was used,
--          or the fence before an unused grant. 0 leaves it, -1 deletes it
-- ARGV[10] release only if the fence has this value, so that a later grant to the
--          same ID survives; 0 releases any grant
-- ARGV[11] the token for the hand-off, or 0 for no hand-off
-- ARGV[12] and ARGV[13] the epoch record and its run ID, as in voter/acquire.lua
-- reply    1: released, and DEL was run
--          3: released without DEL, as other readers remain (see permissions.go)
--          0: the ID did not hold the lock, or holds it by another grant
--
-- The first write is a removal, as in server/release.lua.

--include lock.lua
--include checkkeys.lua

local ID, TTL, FENCE_TTL, RESERVE, ROUND, POSITION, CHECK_SUB, MODE,
  LAST_USED, ONLY_FENCE, TOKEN, EPOCH, RUN_ID = unpack(ARGV)

local holder = redis.call('GET', LOCK)
local was_held = holder == ID
if was_held then
  if ONLY_FENCE ~= '0' and redis.call('GET', FENCE) ~= ONLY_FENCE then
    return 0
  end
  redis.call('DEL', LOCK)
  holder = false
  local may_retain = string.find(ID, '^:%d+r', 37) -- see has_flag
  if ROUND == '0' and LAST_USED == '0' and not may_retain and redis.pcall('ZCARD', QUEUE) == 0 then
    return 1
  end
end

--include time.lua
--include util.lua

if was_held and LAST_USED == '-1' then
  redis.call('DEL', FENCE)
elseif was_held and LAST_USED ~= '0' then -- return the unused tokens
  local ahead = math.max(0, math.ceil((LAST_USED - NOW) / 1000))
  redis.call('SET', FENCE, LAST_USED, 'PX', int(FENCE_TTL + ahead))
end

--include voter/token.lua

-- A waiter learns of these votes only by notification, so it must be subscribed.
-- The single token serves one writer.
local function has_token(waiter)
  return proposed > floor and waiter.subscribed and not waiter.reads and epoch_matches()
end

--include waiters.lua
--include enqueue.lua
--include share.lua
--include queue.lua
--include leave.lua

if has_flag(ID, 'r') and call_or_nil('HGET', WAITERS, IN_USE) == ID then
  redis.call('HDEL', WAITERS, IN_USE)
end

local shared
if is_shared(holder) then
  local ttl_before = redis.call('PTTL', LOCK)
  was_held, shared = leave(now)
  holder = shared and holder
  if was_held and shared and redis.call('PTTL', LOCK) < ttl_before then
    wake_early(now, 1, 1) -- two would split the vote
  end
elseif not was_held then
  remove(ID)
end
if ROUND ~= '0' then
  enqueue(SMALL_BATCH) -- length unknown: always prune
end
if shared or not holder then
  hand_off({now = now, shared = holder, wakes = SMALL_BATCH})
end
return was_held and (shared and 3 or 1) or 0
