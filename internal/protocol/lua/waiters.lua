-- waiters.lua: the waiters, and what they are told.
--
-- The record of a waiter is "asked ttl round reserve subscribed mode":
--   asked       when the waiter last asked (us, server's time)
--   ttl         the ttl of the lease that it asks for (ms)
--   round       the number of its last request
--   reserve     how many tokens it asks for above its own
--   subscribed  1: this server had a subscriber of its mailbox at that time
--   mode        r: it reads; w: it writes
-- A waiter for a permit has a 0 before its round, the mode w, and as reserve how many IDs may
-- hold a permit at once, + PERMIT_TOKENS. A version without semaphores takes it for a writer:
-- it grants it the lock alone, and so no permit too many.
--
-- Places
--  1. A waiter's place is the server's time at its arrival (us), or the last
--     place + 1 if that is higher.
--  2. A waiter keeps its place if it asks again within its ttl. A waiter that
--     does not is dead.
--  3. A dead waiter that asks again all the same brings its old place along.
--
-- The dead
--  4. A dead waiter costs the others at most its ttl, if it is granted the
--     lock. By then, every waiter that died before is past its ttl too.
--  5. Each call that queues a waiter behind others drops a few dead ones,
--     wherever they stand, unless the queue is short. So the dead are never many
--     more than the living.
--  6. A waiter is also dead if this server had a subscriber of its mailbox and
--     has none now.
--  7. A waiter also counts as dead if its record is dated in the future, as
--     after the clock was set back.
--
-- Uses: NOW

local function channel(id)
  local colon = string.find(id, ':', 1, true) or 0
  return 'warlock:mailbox:' .. string.sub(id, 1, colon - 1)
end

-- Returns how many subscribers this server has for the mailbox of id. It
-- returns nil if the client may not ask for that.
local function subscribers(id)
  local reply = redis.pcall('PUBSUB', 'NUMSUB', channel(id))
  return reply[2] -- an error has none
end

-- Returns the waiter id as a table, or nil if it is dead at now (us). The ID that
-- asks, ARGV[1], is alive whatever NUMSUB says.
local function live_waiter(id, now)
  local pattern = '^(%d+) (%d+) (0?)(%d+) (%d+) (%d) ([rw])$'
  local record = lenient('HGET', WAITERS, id) or ''
  local asked, ttl, permit, round, reserve, subscribed, mode = string.match(record, pattern)
  asked = tonumber(asked)
  local life = tonumber(ttl) or EXACT
  local reserve_ok = reserve == '0' or (tonumber(reserve) or EXACT) <= YEAR * 1000
  if not (asked and life <= YEAR and reserve_ok and now >= asked and now - asked <= life * 1000) then
    return nil
  end
  subscribed = subscribed == '1'
  if subscribed and id ~= ARGV[1] and subscribers(id) == 0 then
    return nil
  end
  local limit -- how many IDs may hold a permit at once; nil: it asks for none
  if permit == '0' then
    limit, reserve = reserve - PERMIT_TOKENS, PERMIT_TOKENS
  end
  return {
    id = id, ttl = ttl, round = round, reserve = reserve, subscribed = subscribed,
    reads = mode == 'r', limit = limit, asked = asked,
  }
end

-- Takes waiters out of the queue.
local function remove(...)
  lenient('ZREM', QUEUE, ...)
  lenient('HDEL', WAITERS, ...)
  lenient('ZREM', DEADLINES, ...)
end

-- Drops at most limit waiters that have not asked again in time. Returns the
-- last of them, or nil.
local function drop_dead(limit)
  local now_ms = string.sub(NOW, 1, -4)
  local dead = lenient('ZRANGEBYSCORE', DEADLINES, '-inf', '(' .. now_ms, 'LIMIT', '0', limit)
  if dead and #dead > 0 then
    remove(unpack(dead))
    return dead[#dead]
  end
end

-- Tells id by its mailbox that it was granted the lock with token, for its
-- request of that round. All are text.
local function tell(id, round, token)
  redis.pcall('PUBLISH', channel(id), id .. ' ' .. round .. ' ' .. token .. ' ' .. LOCK)
end

-- Tells id to ask again: a message of round 0 and token 0. To a holder it says
-- that others wait.
local function wake(id) tell(id, '0', '0') end
