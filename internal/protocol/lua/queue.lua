-- queue.lua hands the lock off to waiters.
--
--  1. A grant that its waiter may have seen is never revoked, so NUMSUB is
--     checked before granting. The count returned by PUBLISH proves nothing: a
--     replica or another cluster node may deliver the message uncounted.
--  2. Adjacent readers at the head of the queue are granted together. So are
--     adjacent waiters for permits, as far as each one's limit allows.
--  3. Nobody overtakes a live writer at the head. New requests queue behind it,
--     even readers while the lock is read-locked.
--  4. A voter may have no token for the next waiter. That waiter stays queued
--     and is woken, so that it retries and proposes a token itself.
--  5. A waiter that is leaving when its turn comes (see waiters.lua) moves to the
--     end of the queue, unless even the waiter with the latest deadline is leaving.
--  6. A waiter that is dropped is woken, because it may be alive: the clock may have
--     jumped, or the lock may have moved to a master on which it is not subscribed.
--
-- Uses: DEADLINES FENCE_LIFETIME ID LOCK MAX_DROPPED MAX_EXACT MAX_GRANTED
-- Uses: PERMIT_MARKER QUEUE READERS READ_MARKER SMALL_BATCH WAITERS add_share
-- Uses: call_or_nil drop_dead hand_off_time has_token int live_waiter next_token notify
-- Uses: remove revoke wake
-- Defines: BATCH_COST budget can_join drop grant hand_off has_dropped marker_for
-- Defines: next_waiter pass_over tokenless wake_one

-- Dropping a batch of dead waiters is about as much work as dropping this many singly.
local BATCH_COST = 16

-- State of this script call: the work it may still do, whether it has dropped a
-- waiter, and the waiters at the head for which it had no token.
local budget = MAX_DROPPED
local has_dropped = false
local tokenless = {}

-- Wakes one live waiter from among those with the latest deadlines.
local function wake_one(now)
  for _, id in ipairs(call_or_nil('ZRANGE', DEADLINES, -SMALL_BATCH, -1) or {}) do
    if live_waiter(id, now) then
      return wake(id)
    end
  end
end

-- Returns the marker for the waiter's mode, or nil for a writer.
local function marker_for(waiter)
  return waiter.reads and READ_MARKER or waiter.limit and PERMIT_MARKER or nil
end

-- Reports whether waiter can join the holders of a lock whose marker is value.
local function can_join(waiter, value)
  return marker_for(waiter) == value and
    not (waiter.limit and redis.call('ZCARD', READERS) >= waiter.limit)
end

-- Moves the leaving waiters at the head to the end of the queue, while the budget
-- lasts. Returns false if it has moved none. On an overloaded key this is the fate of
-- most waiters, so it reads only their times, and moves dead ones along with them.
local function pass_over()
  local function timed_out(id)
    local last_seen, ttl = string.match(redis.call('HGET', WAITERS, id) or '', '^(%d+) (%d+)')
    return last_seen and hand_off_time - last_seen > ttl * 1000
  end
  if timed_out(redis.call('ZRANGE', DEADLINES, '-1', '-1')[1]) then
    return false
  end
  local position = tonumber(redis.call('ZRANGE', QUEUE, '-1', '-1', 'WITHSCORES')[2]) or MAX_EXACT
  local moves = {}
  for i, id in ipairs(redis.call('ZRANGE', QUEUE, #tokenless, #tokenless + budget)) do
    if not timed_out(id) then
      break
    end
    moves[2 * i - 1], moves[2 * i] = int(position + i), id
  end
  if #moves == 0 then
    return false
  end
  budget = budget - #moves / 2
  redis.call('ZREM', QUEUE, '') -- remove first: see drop_expired
  local moved = redis.pcall('ZADD', QUEUE, unpack(moves)) -- a denial must not prevent a release
  return type(moved) ~= 'table'
end

-- Drops the dead waiter id. The first time, it also drops a batch of those that have
-- timed out.
local function drop(id)
  remove(id)
  wake(id)
  local batch = has_dropped and {} or drop_dead(MAX_DROPPED)
  for _, other in ipairs(batch) do
    wake(other)
  end
  if #batch > 0 then
    budget = budget - BATCH_COST
  end
  has_dropped = true
end

-- Returns the first live waiter after the tokenless ones, and drops dead waiters
-- on the way while the budget lasts. If shared is a marker, it returns nil at a
-- waiter that cannot join the holders.
local function next_waiter(now, shared)
  while budget > 0 do
    local head = call_or_nil('ZRANGE', QUEUE, #tokenless, #tokenless)
    local id = head and head[1]
    if not id then -- the queue is empty or has the wrong type
      return nil
    end
    budget = budget - 1
    local waiter = live_waiter(id, now)
    if shared and waiter and not can_join(waiter, shared) then
      return nil
    end
    if not waiter then
      drop(id)
    elseif not waiter.leaving or not pass_over() then
      budget = budget - MAX_DROPPED / MAX_GRANTED
      return waiter
    end
  end
end

-- Grants the lock to waiter, alongside the current holders if shared is set.
-- Returns the token, or nil and an error reply, in which case nothing is granted.
local function grant(waiter, now, last_used, shared)
  local marker = marker_for(waiter)
  if marker and not shared then -- first, so that a denial leaves no lock without a holder
    redis.call('UNLINK', READERS)
  end
  remove(waiter.id)
  if not shared then
    redis.call('SET', LOCK, marker or waiter.id, 'PX', waiter.ttl)
  end
  local token, failure = nil, marker and add_share(waiter.id, waiter.ttl, now)
  if not failure then
    token, failure = next_token(int(waiter.ttl + FENCE_LIFETIME), waiter.reserve, last_used)
  end
  if failure then
    revoke(waiter.id, marker, now)
  end
  return token, failure
end

-- Grants the lock to the first live waiter and to those behind it that can share
-- it, and notifies each of them except ID. The lock must be free, shared, or
-- being released by the caller. The argument is a table:
--   now        the server time (us)
--   last_used  the last token that the caller used, or nil to use the fence
--   shared     the lock's marker, if it is currently shared
--   wakes      how many tokenless waiters to wake (default 1)
-- The result is a table:
--   held     true if the lock is now held; otherwise the caller may overwrite
--            or delete its value
--   token    ID's token, if ID was granted the lock
--   turn     true if ID is next but there was no token for it
--   failure  the error reply that prevented a grant
--   more     true if the budget ran out before the queue did
local function hand_off(opts)
  local now, last_used, outcome = opts.now, opts.last_used, {held = opts.shared}
  local waiter = next_waiter(now, opts.shared)
  while waiter do
    if has_token(waiter) then
      local token, failure = grant(waiter, now, last_used, outcome.held)
      if failure then
        outcome.failure = failure
        return outcome
      elseif waiter.id == ID then
        outcome.token = token
      else
        notify(waiter.id, waiter.round, token)
      end
      outcome.held, last_used = true, nil
    else
      tokenless[#tokenless + 1] = waiter
      if waiter.id == ID then
        outcome.turn = true
      elseif #tokenless <= (opts.wakes or 1) then
        wake(waiter.id)
      end
    end
    if not marker_for(waiter) then
      return outcome
    end
    waiter = next_waiter(now, marker_for(waiter))
  end
  outcome.more = #tokenless == 0 and budget <= 0 and call_or_nil('ZCARD', QUEUE) ~= 0
  if outcome.more then -- its retry continues the work
    wake_one(now)
  end
  return outcome
end
