-- multikey/acquire.lua grants several free locks to writers. It skips all other
-- requests, which the client then sends individually, as it does if the script fails.
--
-- KEYS     3 per request: the lock, its fence and its queue (see lock.lua)
-- ARGV     3 per request: the first three of server/acquire.lua
-- reply    one number per request: the fencing token, or 0 if it was skipped

--include lock.lua
--include select.lua
--include checkkeys.lua
--include time.lua
--include multikey/grant.lua

local replies = {}
for i = 1, #KEYS, 3 do
  LOCK, FENCE, QUEUE = KEYS[i], KEYS[i + 1], KEYS[i + 2]
  replies[#replies + 1] = grant(ARGV[i], ARGV[i + 1], ARGV[i + 2])
end
return replies
