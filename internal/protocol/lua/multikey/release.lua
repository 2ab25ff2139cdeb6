-- multikey/release.lua deletes several locks that writers hold and nobody waits
-- for. It skips all other requests, which the client then sends individually. The
-- client does the same if the script fails, so the only write comes last.
--
-- KEYS     3 per request: the lock, its fence and its queue (see lock.lua)
-- ARGV     1 per request: an ID that needs no ARGV[2] in server/release.lua
-- reply    one number per request: 1 if released, or 0 if it was skipped
--
-- On the wrong server of a sharding proxy, it does not find the ID and skips it.

--include lock.lua
--include select.lua
--include checkkeys.lua

local replies, released = {}, {}
for i = 1, #KEYS / 3 do
  LOCK, QUEUE, replies[i] = KEYS[3 * i - 2], KEYS[3 * i], 0
  local holder = redis.call('GET', LOCK)
  if holder == ARGV[i] and redis.call('ZCARD', QUEUE) == 0 then
    released[#released + 1], replies[i] = LOCK, 1
  end
end
if released[1] then
  redis.call('DEL', unpack(released))
end
return replies
