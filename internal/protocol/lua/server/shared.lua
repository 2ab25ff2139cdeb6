-- server/shared.lua ends the script with a refusal if readers or permits plainly
-- exclude a try. It leaves the lock to contend.lua if a share has expired, or if
-- there may be a waiter to serve or a retained lock to recall.
--
-- Uses: ID LOCK MARKER MAX_HOLDER NOW PERMIT_MARKER PERMIT_TOKENS QUEUE READERS RESERVE
-- Uses: holder waiting
-- Defines: full permits

local permits = holder == PERMIT_MARKER and MARKER == holder and redis.call('ZCARD', READERS)
local full = permits and permits >= RESERVE - PERMIT_TOKENS and
  not redis.call('ZSCORE', READERS, ID)
if full or MARKER ~= holder and waiting == 0 then
  local first, deadline = unpack(redis.call('ZRANGE', READERS, '0', '0', 'WITHSCORES'))
  local left = first and deadline - string.sub(NOW, 1, -4) or 0
  if left > 0 and not string.find(first, '^:%d+r', 37) then
    redis.call('ZREM', QUEUE, '') -- see require_master
    if full then
      return {left, 0, 0, 1, string.sub(first, 1, MAX_HOLDER), permits}
    end
    local last = redis.call('ZRANGE', READERS, '-1', '-1')[1]
    return {redis.call('PTTL', LOCK), 0, 0, 1, string.sub(last, 1, MAX_HOLDER)}
  end
end
