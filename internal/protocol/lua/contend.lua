-- contend.lua: ID asks for a lock that others hold or wait for, or that is to be
-- shared.
--
-- Uses: FENCE_TTL ID NOW QUEUES RESERVE SHARE TTL admit_others ahead
--   drop_expired due enqueue expire_with_readers give_share hand_off has_token
--   is_shared next_token only_on_master place prolong refuse refuse_any revoke
--   share_of stop_readers

-- How many IDs may hold a permit at once; nil: ID asks for none.
local LIMIT = SHARE == PERMITS and RESERVE - PERMIT_TOKENS or nil

-- Reports whether all permits are held that ID allows.
local function full(shared)
  return LIMIT and shared == PERMITS and redis.call('ZCARD', READERS) >= LIMIT
end

-- Reports whether ID may hold the lock beside those who share it, if nobody waits.
local function fits(shared) return SHARE and shared == SHARE and not full(shared) end

-- Refuses ID, which may have a permit when the first held permit ends.
local function refuse_permit(now)
  local first, deadline = unpack(redis.call('ZRANGE', READERS, '0', '0', 'WITHSCORES'))
  local will_tell = ahead or place == 0 or stop_readers(false)
  return refuse(first, will_tell, false, math.max(0, deadline - math.floor(now / 1000)))
end

-- Queues ID, and hands the lock off if no writer holds it. Returns the reply of
-- the script, or nil if it is the turn of ID after all: to join the readers, or,
-- if the second result is true, alone.
local function queue_up(now, holder, shared, waiting)
  if QUEUES then
    enqueue(waiting)
  else
    only_on_master()
  end
  if full(shared) then
    return refuse_permit(now)
  elseif holder and not shared then
    return refuse_any(holder)
  end
  -- The last holder may have ended without a hand-off. Or a writer died at
  -- the head while readers hold, with readers behind it.
  local outcome = hand_off({now = now, shared = shared})
  if outcome.token or outcome.failed or outcome.turn then
    return outcome.token or outcome.failed
  end
  holder = outcome.held and redis.call('GET', LOCK)
  shared = is_shared(holder)
  if fits(shared or due[1] and share_of(due[1])) and redis.call('ZCARD', QUEUE) == #due then
    return nil, not holder
  end
  if redis.call('ZRANGE', QUEUE, '0', '0')[1] == ID then
    ahead = nil
  end
  if holder or outcome.more then
    return refuse_any(holder or '', shared, outcome.more)
  elseif due[1] then -- ID asks again when that waiter may count as dead
    return refuse(due[1].id, true, false, math.ceil(due[1].ttl - (now - due[1].asked) / 1000))
  end
  return nil, true
end

-- Gives ID, whose turn it is, its share and its token. Returns the token, or a server's error.
local function admit(now, holder, free, last)
  local token, failed
  if LIMIT and holder == ID then
    failed = admit_others(ID, TTL, now)
  elseif SHARE then
    if free and type(redis.pcall('UNLINK', READERS)) == 'table' then -- denied, and DEL may be too
      redis.call('SET', LOCK, ID, 'PX', '1')
      redis.call('UNLINK', READERS) -- raises the error
    end
    failed = give_share(ID, TTL, now)
  end
  if not failed then
    token, failed = next_token(FENCE_TTL, LIMIT and PERMIT_TOKENS or RESERVE, last)
  end
  if failed and holder ~= ID then -- no lease without a token
    revoke(ID, SHARE, now)
  end
  return failed or SHARE and free and tonumber(token) or token
end

-- Returns the token of ID, a refusal, or a server's error. It returns nil if it is
-- the turn of ID, and there is no token for it.
--   holder   the value of the lock; false: it was free
--   waiting  how many IDs wait
--   free     the caller has set the value of the lock for ID
--   last     the last token, if the caller has written the fence already
local function contend(holder, waiting, free, last)
  local now = tonumber(NOW)
  local shared = is_shared(holder)
  if shared and drop_expired(now) > 0 and not expire_with_readers(now) then
    holder, shared = false, false
  end
  local joins = waiting == 0 and fits(shared) or
    SHARE and shared == SHARE and redis.call('ZSCORE', READERS, ID)
  local reply, alone
  if holder ~= ID and not free and not joins then
    reply, alone = queue_up(now, holder, shared, waiting)
  end
  if LIMIT and type(reply) == 'table' and reply[5] and redis.call('GET', LOCK) == PERMITS then
    reply[6] = redis.call('ZCARD', READERS)
  end
  if reply or not has_token({id = ID}) then
    return reply
  elseif holder == ID then -- granted before: the reply or the message was lost
    prolong(LOCK, TTL)
  elseif alone then
    redis.call('SET', LOCK, SHARE or ID, 'PX', TTL)
  end
  return admit(now, holder, free or alone, last)
end
