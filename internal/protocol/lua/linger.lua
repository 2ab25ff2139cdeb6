-- linger.lua: let a lock stay taken for a while, though its holder has unlocked it.
--
-- KEYS     see lock.lua
-- ARGV[1]  the ID of the lease
-- ARGV[2]  how long the lock stays taken from now (ms)
-- ARGV[3]  how many waiters are told when the lock is free: 1 or 2. On a server of a quorum,
--          2 would split the votes
-- reply    1: the lock expires then, or later with the shares of other readers
--          0: the ID did not hold the lock. It leaves the queue, as by release.lua
--
--  1. Nobody is granted the lock. The first waiters are told to ask again if the lock now
--     expires earlier than they know, see leave.lua.
--  2. The lock stays taken under another ID. So a request of the ID that arrives late, as a
--     renewal may, does not prolong it. The other ID has a 0 before its number. Each version
--     of this library takes it for an ID of the same owner.
--  3. The script may run twice.

local ID, LEFT, TOLD = ARGV[1], ARGV[2], tonumber(ARGV[3])
local STAYS = string.gsub(ID, ':', ':0', 1)

--include lock.lua
--include time.lua
--include values.lua
--include waiters.lua
--include share.lua
--include leave.lua

local holder = redis.call('GET', LOCK)
local ttl_before = redis.call('PTTL', LOCK)
local now = tonumber(NOW)
local function reads(id) return redis.call('ZSCORE', READERS, id) end
if is_shared(holder) and (reads(ID) or reads(STAYS)) then
  redis.call('ZREM', READERS, ID) -- a removal comes first, see drop_expired
  redis.call('ZADD', READERS, int(math.floor(now / 1000) + LEFT), STAYS)
  expire_with_readers(now)
elseif holder == ID or holder == STAYS then
  redis.call('PEXPIRE', LOCK, LEFT)
  redis.call('SET', LOCK, STAYS, 'XX', 'KEEPTTL')
else
  remove(ID)
  return 0
end
prolong(FENCE, int(LEFT + FLOOR))

if redis.call('PTTL', LOCK) < ttl_before then
  hurry(now, FEW, TOLD)
end
return 1
