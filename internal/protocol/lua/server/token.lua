-- server/token.lua: a single server makes each fencing token itself, by its clock.
--
-- Uses: NOW

-- Returns the next fencing token, and makes it the fence. The token is NOW, or the
-- last token + 1 if that is higher. It is text, as all arguments are.
--   fence_ttl  how long the fence lives on after the time that it stands for
--              (ms)
--   reserve    how many tokens to reserve above this one. The fence becomes the
--              highest of them.
--   last_used  the last token; nil: the fence is the last token
-- A server's error is the second result. It is not raised, because the caller
-- must first take back what it has granted.
local function next_token(fence_ttl, reserve, last_used)
  local highest, ttl = NOW, fence_ttl
  if reserve ~= '0' then
    highest, ttl = int(NOW + reserve), int(fence_ttl + math.ceil(reserve / 1000))
  end
  local last = redis.pcall('SET', FENCE, highest, 'PX', ttl, 'GET')
  if type(last) == 'table' then
    return nil, {err = last.err .. ' (command SET)'}
  end
  last = last_used or last
  if not last or #last == #NOW and last < NOW then -- as text, which is faster
    return NOW
  end
  last = tonumber(last)
  -- The library writes no token that high. The comparison is also false of NaN.
  local in_bounds = last and last < EXACT - 1 - reserve
  if not in_bounds or last < tonumber(NOW) then
    return NOW
  end
  last = math.floor(last)
  local clock_behind = math.ceil((last + 1 + reserve - NOW) / 1000)
  redis.call('SET', FENCE, int(last + 1 + reserve), 'PX', int(fence_ttl + clock_behind))
  return int(last + 1)
end

-- Reports whether next_token may be called for a waiter: it always may.
local function has_token() return true end
