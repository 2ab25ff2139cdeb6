-- minhold.lua releases a lease but keeps the lock taken until its minimum hold
-- time (WithMinHold) is over. It is idempotent.
--
-- KEYS     see lock.lua
-- ARGV[1]  the lease ID
-- ARGV[2]  the remaining minimum hold time (ms)
-- ARGV[3]  how many waiters to wake: 2, or 1 on a voter, where two waiters
--          would split the vote
-- reply    1: the lock expires after ARGV[2], or later if others share it
--          0: the ID did not hold the lock, and was removed from the queue; or it
--             had lost the lock in between (see byid.lua)
--
-- There is no hand-off. If the lock now expires sooner than before, the first
-- waiters are woken (see leave.lua).
--
-- The holder becomes a different ID, with a 0 before the number, so that a late
-- renewal of the old ID cannot extend the lock. The new ID still names the same
-- subscriber and owner.

local ID, REMAINING, WAKE_COUNT = ARGV[1], ARGV[2], tonumber(ARGV[3])
local MIN_HOLD_ID = string.gsub(ID, ':', ':0', 1)

--include lock.lua
--include select.lua
--include checkkeys.lua
--include time.lua
--include util.lua
--include waiters.lua
--include share.lua
--include leave.lua
--include byid.lua

local holder = redis.call('GET', LOCK)
local ttl_before = redis.call('PTTL', LOCK)
local now = tonumber(NOW)
local function reads(id) return redis.call('ZSCORE', READERS, id) end
if is_shared(holder) and (reads(ID) or reads(MIN_HOLD_ID)) then
  redis.call('ZREM', READERS, ID) -- remove first: see drop_expired
  redis.call('ZADD', READERS, int(math.floor(now / 1000) + REMAINING), MIN_HOLD_ID)
  expire_with_shares(now)
elseif holder == ID or holder == MIN_HOLD_ID then
  redis.call('PEXPIRE', LOCK, REMAINING) -- the first write must add no data: see drop_expired
  redis.call('SET', LOCK, MIN_HOLD_ID, 'XX', 'PX', REMAINING)
else
  remove(ID)
  return 0
end
extend(FENCE, int(REMAINING + FENCE_LIFETIME))

if redis.call('PTTL', LOCK) < ttl_before then
  wake_early(now, SMALL_BATCH, WAKE_COUNT)
end
return was_released_by_id(ID) and 0 or 1
