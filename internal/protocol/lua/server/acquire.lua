-- server/acquire.lua: take the lock, or queue for it.
--
-- KEYS     see lock.lua
-- ARGV[1]  the ID that asks
-- ARGV[2]  the ttl of the lease (ms)
-- ARGV[3]  the ttl of the fence (ms): that of the lease, and the floor lifetime
--          by which the fence outlives the lease
-- ARGV[4]  how many tokens to reserve above the one granted. Of a permit: how many IDs may
--          hold one at once, + PERMIT_TOKENS
-- ARGV[5]  the round: the number of this request among those of the ID. A grant
--          names it. 0: do not queue. That of a permit begins with a 0 if it queues
-- ARGV[6]  the ID's place in the queue, from an earlier reply; 0: none yet
-- ARGV[7]  1: the mailbox is open, and NUMSUB tells whether its subscription is
--          with this server
-- ARGV[8]  r: read, beside other readers; w: write, alone; p: hold a permit of a semaphore,
--          beside others
-- ARGV[9]  the channel of the mailbox, if the script is to check that the
--          client may publish; empty: do not check
--          Each argument costs time. So the last may be left out, as far as
--          ARGV[4], if they are 0, 1, 0, 0, w and empty.
-- reply    granted: the fencing token, as text. To a reader that has the lock alone: as a number
--          refused: an array of 5 or 6
--            1. ms until the holder's lease ends. 0: ask again at once; -1: the
--               lease never ends
--            2. 1: the holder, or the waiter right before the ID, will hand the
--               lock off and tell the next waiter
--               2: the ID does not queue, and may get the lock soon. No
--               goroutine may have the lock in use. The holder was asked
--            3. the place in the queue; 0: not queued
--            4. 0: this server was asked, and has no subscriber of the mailbox. Else 1.
--               2 is added if the script has run ZSCORE (see rights.go)
--            5. the ID of a holder
--            6. only if the ID asks for a permit and others have one: how many have
--          the client may not publish: an array of 1, the error of PUBLISH. The
--          script did nothing else.
--
-- The ID gets the lock at once in 3 cases:
--  1. The lock is free, and nobody waits.
--  2. The ID holds the lock already: a reply or a message was lost.
--  3. The ID reads, readers hold the lock, and nobody waits. The same goes for a permit, if
--     fewer are held than ID allows.
--
-- Tokens rise for these reasons:
--  1. The script writes the fence with the grant. So the next holder's token is
--     higher, however this lease ends.
--  2. The fence lives until the server's clock is past the fence's value by the
--     floor lifetime. So tokens rise even if the clock is set back by that
--     much.

--include lock.lua
--include time.lua

local ID, TTL, FENCE_TTL, RESERVE, ROUND, PLACE, COUNTED, MODE, CHANNEL = unpack(ARGV)
local SHARE = MODE and (MODE == 'r' and SHARED or MODE == 'p' and 'warlock:permits')

if CHANNEL then
  local published = redis.pcall('PUBLISH', CHANNEL, '')
  if type(published) == 'table' then
    return {published.err}
  end
end

-- ZCARD raises an error if the queue is of another type. So it comes before the
-- first write.
local waiting = redis.call('ZCARD', QUEUE)
local free = waiting == 0 and redis.call('SET', LOCK, SHARE or ID, 'NX', 'PX', TTL)
local last -- the last token, if the fence is written already
if free and not SHARE then -- as next_token does
  local highest, ttl = NOW, FENCE_TTL
  if RESERVE and RESERVE ~= '0' then
    highest = string.format('%.0f', NOW + RESERVE)
    ttl = string.format('%.0f', FENCE_TTL + math.ceil(RESERVE / 1000))
  end
  last = redis.pcall('SET', FENCE, highest, 'PX', ttl, 'GET')
  if not last or #last == #NOW and last < NOW then
    return NOW
  end
end

local READS = SHARE == SHARED
RESERVE, ROUND, PLACE, MODE = RESERVE or '0', ROUND or '1', PLACE or '0', READS and 'r' or 'w'
local holder = not free and redis.call('GET', LOCK) -- false: nobody
local waits = holder and holder ~= ID and holder ~= SHARED and holder ~= 'warlock:permits' and
  ROUND ~= '0'

--include values.lua
--include waiters.lua
--include enqueue.lua
--include refuse.lua

if waits then -- behind a writer. contend would do the same, but takes longer to set up
  enqueue(waiting)
  return refuse(holder)
end

local QUEUES = ROUND ~= '0'

--include server/token.lua
--include share.lua
--include queue.lua
--include stop.lua
--include contend.lua

return contend(holder, waiting, free, last)
