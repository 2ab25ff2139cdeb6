-- multikey/try.lua is multikey/acquire.lua for tries. It also refuses the locks
-- that another writer holds. A held lock's key shows that it is on this server.
--
-- KEYS     as in multikey/acquire.lua
-- ARGV     as in multikey/acquire.lua
-- reply    one element per request: the fencing token, a refusal as in
--          server/acquire.lua, or 0 if it was skipped

--include lock.lua
--include checkkeys.lua
--include time.lua
--include multikey/grant.lua

local replies = {}
for i = 1, #KEYS, 3 do
  LOCK, FENCE, QUEUE = KEYS[i], KEYS[i + 1], KEYS[i + 2]
  local ID = ARGV[i]
  local holder = redis.pcall('GET', LOCK)
  --include writer.lua
  local reply = 0
  if other_writer then
    reply = {redis.call('PTTL', LOCK), 0, 0, 1, holder}
  elseif not holder then
    reply = grant(ID, ARGV[i + 1], ARGV[i + 2])
  end
  replies[#replies + 1] = reply
end

-- See require_master. As the first write, it would lift the memory limit for the grants.
redis.call('ZREM', KEYS[3], '')
return replies
