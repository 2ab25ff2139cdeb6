-- multikey/try.lua is multikey/acquire.lua for tries. It also refuses the locks
-- that another writer holds. A held lock's key shows that it is on this server.
--
-- KEYS     as in multikey/acquire.lua
-- ARGV     as in multikey/acquire.lua
-- reply    3 elements per request, which are 0 where they do not apply. So all are
--          0 if it was skipped. Nested arrays would cost the server a fifth more.
--            1. granted: the fencing token
--            2. refused: ms until the holder's lease expires; -1 if it never does
--            3. refused: the holder's ID

--include lock.lua
--include select.lua
--include checkkeys.lua
--include time.lua
--include multikey/grant.lua

local replies = {}
for i = 1, #KEYS, 3 do
  LOCK, FENCE, QUEUE = KEYS[i], KEYS[i + 1], KEYS[i + 2]
  local ID = ARGV[i]
  local holder = redis.pcall('GET', LOCK)
  --include writer.lua
  if other_writer then
    replies[i], replies[i + 1], replies[i + 2] = 0, redis.call('PTTL', LOCK), holder
  else
    local token = holder and 0 or grant(ID, ARGV[i + 1], ARGV[i + 2])
    replies[i], replies[i + 1], replies[i + 2] = token, 0, 0
  end
end

-- See require_master. As the first write, it would lift the memory limit for the grants.
redis.call('ZREM', KEYS[3], '')
return replies
