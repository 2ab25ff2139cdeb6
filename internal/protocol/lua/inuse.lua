-- inuse.lua records that a retained lock is in use, so that TryLock calls stop
-- recalling it (see recall.lua). The record names one ID. It only counts while
-- that ID holds the lock, and the release removes it.
--
-- KEYS     the first five keys in lock.lua
-- ARGV[1]  the holder's ID
-- ARGV[2]  how long to keep the record: the TTL of the lease (ms)
-- reply    1 if recorded, 0 if the ID does not hold the lock

--include lock.lua
--include select.lua
--include checkkeys.lua
--include util.lua
--include share.lua

local ID, TTL = ARGV[1], ARGV[2]

local holder = redis.call('GET', LOCK)
if holder ~= ID and not (is_shared(holder) and redis.call('ZSCORE', READERS, ID)) then
  return 0
end
redis.call('HSET', WAITERS, IN_USE, ID)
extend(WAITERS, TTL)
return 1
