-- enqueue.lua: ID waits in the queue.
--
-- Uses: COUNTED ID MODE NOW PLACE RESERVE ROUND TTL drop_dead subscribers

-- What enqueue finds of ID.
local place = 0        -- in the queue; 0: not queued
local ahead            -- the waiter right before it; nil: none
local reachable = true -- false: this server was asked, and has no subscriber of its mailbox
local requeued = false -- it was in the queue already, and ZSCORE has read its place

-- Queues ID, or renews its record. waiting is how many IDs wait already.
local function enqueue(waiting)
  if waiting >= FEW then -- fewer are no burden, dead or alive
    drop_dead(FEW)
  end
  local subscribed = COUNTED == '1' and subscribers(ID) or nil
  reachable = subscribed ~= 0
  subscribed = subscribed and reachable and '1' or '0'

  -- Each key lives for as long as ID may stand in it.
  local life, now = tonumber(TTL), tonumber(NOW)
  redis.call('HSET', WAITERS, ID,
    NOW .. ' ' .. TTL .. ' ' .. ROUND .. ' ' .. RESERVE .. ' ' .. subscribed .. ' ' .. MODE)
  if redis.call('PTTL', WAITERS) < life then
    redis.call('PEXPIRE', WAITERS, int(2 * life))
  end
  redis.call('ZADD', DEADLINES, int(math.floor(now / 1000) + life), ID)
  if redis.call('PTTL', DEADLINES) < life then
    redis.call('PEXPIRE', DEADLINES, int(2 * life))
  end

  local new, at = PLACE == '0', PLACE == '0' and NOW or PLACE
  local added = redis.call('ZADD', QUEUE, 'NX', at, ID) == 1
  if redis.call('PTTL', QUEUE) < life then
    redis.call('PEXPIRE', QUEUE, int(2 * life))
  end
  if not added then
    requeued, new, at = true, false, redis.call('ZSCORE', QUEUE, ID)
  end
  place = new and now or math.min(tonumber(at) or EXACT, EXACT)
  local tail = redis.call('ZRANGE', QUEUE, '-2', '-1')
  if new and tail[#tail] ~= ID then -- the clock was set back: ID goes behind the last
    local last = tonumber(redis.call('ZSCORE', QUEUE, tail[#tail])) or EXACT
    if last < EXACT then
      place, tail = last + 1, {tail[#tail], ID}
      redis.call('ZADD', QUEUE, int(place), ID)
    end
  end
  ahead = tail[#tail - 1]
  if tail[#tail] ~= ID then
    local rank = redis.call('ZRANK', QUEUE, ID)
    ahead = rank > 0 and redis.call('ZRANGE', QUEUE, int(rank - 1), int(rank - 1))[1] or nil
  end
end
