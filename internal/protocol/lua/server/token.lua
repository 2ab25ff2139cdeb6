-- server/token.lua issues fencing tokens on a single server, from its clock.
--
-- Uses: FENCE MAX_EXACT NOW int
-- Defines: hand_off_time has_token next_token

-- Returns the next fencing token, max(NOW, last token + 1), and updates the
-- fence. The token and all arguments are strings.
--   fence_ttl  how long the fence lives after the clock reaches its value (ms)
--   reserve    how many tokens to reserve above this one; the fence is set to
--              the highest
--   last_used  the last token, or nil or an error reply to take it from the fence
-- An error is returned as the second result rather than raised, because the
-- caller must first revoke its grant.
local function next_token(fence_ttl, reserve, last_used)
  local highest, ttl = NOW, fence_ttl
  if reserve ~= '0' then
    highest, ttl = int(NOW + reserve), int(fence_ttl + math.ceil(reserve / 1000))
  end
  local last = type(last_used) == 'string' and last_used or redis.pcall('GET', FENCE)
  if type(last) == 'table' then
    return nil, {err = last.err .. ' (command GET)'}
  end
  local failure = redis.pcall('SET', FENCE, highest, 'PX', ttl).err
  if failure then
    return nil, {err = failure .. ' (command SET)'}
  end
  if not last or #last == #NOW and last < NOW then -- comparing strings is faster
    return NOW
  end
  last = tonumber(last)
  -- Ignore values too high to be our tokens. This also rejects NaN.
  local in_bounds = last and last < MAX_EXACT - 1 - reserve
  if not in_bounds or last < tonumber(NOW) then
    return NOW
  end
  last = math.floor(last)
  local clock_behind = math.ceil((last + 1 + reserve - NOW) / 1000)
  redis.call('SET', FENCE, int(last + 1 + reserve), 'PX', int(fence_ttl + clock_behind))
  return int(last + 1)
end

-- Reports whether a token is available for a waiter. Only a voter can lack one.
local function has_token() return true end

-- The time at which queue.lua decides who is leaving.
local hand_off_time = NOW
