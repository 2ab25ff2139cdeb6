-- rewrite.lua lets a renewal write even if its keys already last long enough. Since
-- Redis 7.2, the WAIT that follows covers only the connection's own writes.
--
-- Uses: int
-- Defines: rewrite_ttl

-- Like extend, for a key with left ms to live, but always writes.
local function rewrite_ttl(key, left, ttl)
  redis.call('PEXPIRE', key, left < tonumber(ttl) and ttl or int(left))
end
