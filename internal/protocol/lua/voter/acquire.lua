-- voter/acquire.lua: the vote of one server of a quorum. It grants the lock to the
-- ID with the token that the client proposes, or refuses it, and may queue it.
--
-- KEYS     see lock.lua
-- KEYS[7]  memory: what this server says of its own memory, see memory.lua
-- ARGV[1]  the ID that asks
-- ARGV[2]  the ttl of the lease (ms)
-- ARGV[3]  the ttl of the fence (ms), see server/acquire.lua
-- ARGV[4]  how many tokens to reserve above the one proposed
-- ARGV[5]  the round, see server/acquire.lua. 0: do not queue. -1: the ID holds the lock on a
--          majority, and this server may have forgotten it. If another has it here, the ID
--          is next
-- ARGV[6]  the ID's place in the queue: the client proposes it, the same on each
--          server. So all servers have one order
-- ARGV[7]  1: NUMSUB tells whether this server has a subscriber of the mailbox
-- ARGV[8]  r: read, beside other readers; w: write, alone
-- ARGV[9]  the token
-- ARGV[10] the memory that the client has read; empty: this server forgets nothing
-- ARGV[11] the run ID of the server, part of the memory; empty: it has none
-- reply    granted: the fence before, or 0: there was none
--          refused: an array of 6: the 5 of server/acquire.lua, and the server's time (us)
--          the token is not above the floor: an array of 3, the server's time (us), the
--            floor, and 1 if the ID has the lock here by an earlier grant, else 0
--          the memory is another by now: an array of 1. The script did nothing else
--
-- This request grants the lock to no other ID. It wakes the first waiter if the lock is free.

--include lock.lua
--include time.lua

local ID, TTL, FENCE_TTL, RESERVE, ROUND, PLACE, COUNTED, MODE, TOKEN, MEMORY, RUN = unpack(ARGV)
local READS, QUEUES, REFILLS = MODE == 'r', ROUND ~= '0', ROUND == '-1'
local SHARE = READS and SHARED

--include voter/token.lua

if not remembers() then
  return {'forgotten'}
end

-- A refill has a token that a majority has granted already, and passes all waiters. Any other
-- token must be above the floor, even if ID holds the lock: a hand-off may have had a higher one.
local valid = REFILLS or proposed > floor
local waiting = REFILLS and 0 or redis.call('ZCARD', QUEUE)
local free = valid and waiting == 0 and redis.call('SET', LOCK, SHARE or ID, 'NX', 'PX', TTL)
if free and not READS and not REFILLS then
  local _, failed = next_token(FENCE_TTL, RESERVE)
  if failed then -- no lease without a token
    redis.call('DEL', LOCK)
  end
  return failed or fence
end

local function has_token(waiter) return valid and waiter.id == ID end

--include values.lua
--include waiters.lua
--include enqueue.lua
--include refuse.lua
--include share.lua
--include queue.lua
--include stop.lua
--include contend.lua

if REFILLS then -- if it is refused, it queues before all others
  remove(ID)
  drop_dead(FEW)
  ROUND, PLACE = '0', '1'
end
local reply = contend(not free and redis.call('GET', LOCK), waiting, free)
if not reply then
  return {now, int(floor), redis.call('GET', LOCK) == ID and 1 or 0}
elseif type(reply) ~= 'table' then
  return fence
elseif not reply.err then
  reply[6] = now
end
return reply
