-- server/release.lua: give the lock back. The script hands the lock off to the first
-- live waiter, or frees it. A reader gives its share back.
--
-- KEYS     see lock.lua
-- ARGV[1]  the ID of the lease, or of a waiter
-- ARGV[2]  the last token used of those reserved: the next may follow it.
--          0: none were reserved. Left out: the same, the ID does not retain the
--          lock, and is neither SHARED nor PERMITS
-- reply    1: released, by DEL
--          3: released without DEL, because others hold the lock now (see rights.go)
--          0: the ID did not hold the lock
--
--  1. An ID that does not hold the lock leaves the queue. So a wait ends by
--     this script too, even if the waiter was granted the lock at the same
--     instant.
--  2. The fence stays, and expires by itself.
--  3. The first write removes data: a server at its memory limit refuses a
--     script whose first write adds data.

--include lock.lua

local ID, LAST_USED = ARGV[1], ARGV[2]

local holder = redis.call('GET', LOCK)
if holder == ID and not LAST_USED and redis.pcall('ZCARD', QUEUE) == 0 then
  redis.call('DEL', LOCK)
  return 1
end

--include time.lua
--include values.lua
--include waiters.lua
--include server/token.lua

-- A writer hands the lock off to a writer. hand_off would do the same, but takes
-- longer to set up.
local now = tonumber(NOW)
if holder == ID and not LAST_USED then
  local head = lenient('ZRANGE', QUEUE, '0', '0')
  local waiter = head and head[1] and live_waiter(head[1], now)
  if waiter and not waiter.reads and not waiter.limit then
    remove(waiter.id)
    redis.call('SET', LOCK, waiter.id, 'PX', waiter.ttl)
    local token = next_token(int(waiter.ttl + FLOOR), waiter.reserve)
    if token then
      tell(waiter.id, waiter.round, token)
    else -- no lease without a token
      redis.call('DEL', LOCK)
    end
    return 3
  end
end

--include share.lua
--include queue.lua
--include leave.lua

if LAST_USED and flagged(ID, 'r') and lenient('HGET', WAITERS, BUSY) == ID then
  redis.call('HDEL', WAITERS, BUSY)
end

if is_shared(holder) then
  local ttl_before = redis.call('PTTL', LOCK)
  local had_share, shared = leave(now)
  hand_off({now = now, shared = shared and holder})
  if shared and (not had_share or redis.call('PTTL', LOCK) < ttl_before) then
    hurry(now, FEW, 2)
  end
  return had_share and (shared and 3 or 1) or 0
end

if holder ~= ID then
  local first, second = unpack(lenient('ZRANGE', QUEUE, '0', '1') or {})
  remove(ID)
  if not holder then
    hand_off({now = now})
  elseif first == ID and second and not flagged(holder, '') then
    wake(second) -- it relied on ID, and the holder may tell nobody
  elseif first == ID or second == ID then
    hurry(now, FEW, 2)
  end
  return 0
end

if LAST_USED == '0' then
  LAST_USED = nil
end
if not hand_off({now = now, last_used = LAST_USED}).held then
  redis.call('DEL', LOCK)
  if LAST_USED then -- give back the tokens that were not used
    local ahead = math.max(0, math.ceil((LAST_USED - NOW) / 1000))
    redis.call('SET', FENCE, LAST_USED, 'PX', int(FLOOR + ahead))
  end
  return 1
end
return 3
