-- alone.lua: let one key of a lease live longer, where renew.lua is refused (see
-- alone.go).
--
-- KEYS[1]  the lock, its fence, or the set of its readers
-- ARGV[1]  the ttl of the key from now (ms)
-- ARGV[2]  the value that the lock must have, or the ID that must be in the set. Empty: the
--          fence may have any
-- ARGV[3]  r: the key is the set of readers
-- reply    0: the ID does not hold the lock
--          1: renewed

local KEY, TTL, HELD, MODE = KEYS[1], ARGV[1], ARGV[2], ARGV[3]

if MODE == 'r' then
  if not redis.call('ZSCORE', KEY, HELD) then
    redis.call('ZREM', KEY, '') -- fails on a replica, whose data may be old
    return 0
  end
  local time = redis.call('TIME')
  local deadline = time[1] * 1000 + math.floor(time[2] / 1000) + TTL
  redis.call('ZADD', KEY, 'GT', string.format('%.0f', deadline), HELD)
elseif HELD ~= '' and redis.call('GET', KEY) ~= HELD then
  redis.call('ZREM', KEY, '') -- the same. Of a string it says WRONGTYPE, which is a no as well
  return 0
end
if redis.call('PTTL', KEY) < tonumber(TTL) then
  redis.call('PEXPIRE', KEY, TTL)
end
return 1
