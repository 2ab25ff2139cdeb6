-- queue.lua: the hand-off of the lock to the waiters.
--
--  1. The scripts never take back a grant of which its waiter may know. So they
--     ask NUMSUB before they grant. The count that PUBLISH returns proves
--     nothing: a replica, or another node of a cluster, may deliver the message
--     to a waiter that PUBLISH did not count.
--  2. Readers that stand together at the head get the lock together, and so do waiters for
--     permits, as far as the limit of each allows.
--  3. Nobody passes a live writer at the head. Newcomers queue behind it, even
--     readers while readers hold the lock.
--  4. A voter may have no token for a waiter whose turn it is. That waiter stays
--     in the queue, and is woken: its own request brings a token.
--
-- Uses: ID drop_dead give_share has_token live_waiter next_token remove revoke
--   tell wake

local budget = MOST_DROPPED -- how much this call of a script may still do
local last_dropped          -- the last waiter that it dropped as dead
local due = {}              -- the waiters at the head for which it had no token

-- Wakes one live waiter, of the few whose deadlines are the latest.
local function wake_one(now)
  for _, id in ipairs(lenient('ZRANGE', DEADLINES, -FEW, -1) or {}) do
    if live_waiter(id, now) then
      return wake(id)
    end
  end
end

-- Returns the value of the lock while waiter holds it, or nil if that is its ID.
local function share_of(waiter)
  return waiter.reads and SHARED or waiter.limit and PERMITS or nil
end

-- Reports whether a waiter may hold the lock beside those who share it: value is the lock's.
local function joins(waiter, value)
  return share_of(waiter) == value and
    not (waiter.limit and redis.call('ZCARD', READERS) >= waiter.limit)
end

-- Returns the first live waiter that is not due. Drops the dead waiters before it,
-- as far as the budget goes. It returns nil at a waiter that cannot hold the lock
-- while that has the value shared.
local function next_waiter(now, shared)
  while budget > 0 do
    local head = lenient('ZRANGE', QUEUE, #due, #due)
    local id = head and head[1]
    if not id then -- the queue is empty, or of another type
      return nil
    end
    budget = budget - 1
    local waiter = live_waiter(id, now)
    if shared and waiter and not joins(waiter, shared) then
      return nil
    end
    if waiter then
      budget = budget - MOST_DROPPED / MOST_GRANTED
      return waiter
    end
    remove(id)
    last_dropped = not last_dropped and drop_dead(MOST_DROPPED) or id
  end
end

-- Gives the lock to a waiter: a writer alone, any other beside the holders if it is shared.
-- Returns the token. On a server's error it grants nothing, and returns nil and the error.
local function grant(waiter, now, last_used, shared)
  local share = share_of(waiter)
  remove(waiter.id)
  if not shared then
    redis.call('SET', LOCK, share or waiter.id, 'PX', waiter.ttl)
    if share then
      redis.call('UNLINK', READERS)
    end
  end
  local token, failed = nil, share and give_share(waiter.id, waiter.ttl, now)
  if not failed then
    token, failed = next_token(int(waiter.ttl + FLOOR), waiter.reserve, last_used)
  end
  if failed then -- no lease without a token
    revoke(waiter.id, share, now)
  end
  return token, failed
end

-- Hands the lock off to the first live waiter, and to the waiters behind it that may have it too.
-- Tells each waiter of its grant, except ID.
-- The lock must be free, shared, or the caller's to give. from has:
--   now        the server's time (us)
--   last_used  the last token that the caller used; nil: it is the fence
--   shared     the value of the lock, if readers or permits hold it
--   wakes      how many of the waiters that are due to wake; nil: 1
-- The outcome has:
--   held    whether anybody holds the lock now. If not, the caller may replace
--           or remove its value
--   token   the token of ID, if it was granted the lock
--   turn    whether ID is due
--   failed  the server's error for which a waiter was not granted the lock
--   more    whether the next call has waiters left to look at
local function hand_off(from)
  local now, last_used, outcome = from.now, from.last_used, {held = from.shared}
  local waiter = next_waiter(now, from.shared)
  while waiter do
    if has_token(waiter) then
      local token, failed = grant(waiter, now, last_used, outcome.held)
      if failed then
        outcome.failed = failed
        return outcome
      elseif waiter.id == ID then
        outcome.token = token
      else
        tell(waiter.id, waiter.round, token)
      end
      outcome.held, last_used = true, nil
    else
      due[#due + 1] = waiter
      if waiter.id == ID then
        outcome.turn = true
      elseif #due <= (from.wakes or 1) then
        wake(waiter.id)
      end
    end
    if not share_of(waiter) then
      return outcome
    end
    waiter = next_waiter(now, share_of(waiter))
  end
  outcome.more = #due == 0 and budget <= 0 and lenient('ZCARD', QUEUE) ~= 0
  if outcome.more then -- a live waiter asks again and so goes on with the queue
    wake_one(now)
  elseif not outcome.held and last_dropped then -- it may be alive: the clock may have leapt
    wake(last_dropped)
  end
  return outcome
end
