-- checkkeys.lua ends the script unless its keys are the ones that the client
-- expects, so that no hook can give a lock a second name. A script that can grant
-- a lock includes it before its first write.
--
-- If the client has hooks, EXPECTED_KEYS is all the keys joined together. Otherwise it
-- is just their total length, which is cheaper and still catches a prefix that is added
-- later. Only joined keys are longer than 20 bytes; tonumber would be slower.
--
-- Uses: EXPECTED_KEYS
-- Defines: length

local length = 0
for i = 1, #KEYS do
  length = length + #KEYS[i]
end
if #EXPECTED_KEYS > 20 and table.concat(KEYS) ~= EXPECTED_KEYS or
  #EXPECTED_KEYS <= 20 and length - EXPECTED_KEYS ~= 0 then
  return redis.error_reply('WRONGKEYS a client hook or a proxy changed some keys')
end
