-- voter/token.lua checks and records the fencing token that a client proposes to
-- a quorum server. The token must exceed the floor: the fence or, if there is
-- none, the server time minus MAX_TOKEN_AGE.
--
-- Tokens increase because:
--  1. Each grant raises the fence to its token, and any two majorities share a
--     server.
--  2. The fence lives until the server clock is past its value by the TTL plus
--     FENCE_LIFETIME, which exceeds MAX_TOKEN_AGE. So the floor stays above an
--     expired fence, whatever the clients' clocks say.
--  3. A server that has lost its fence may not vote (see epoch.lua). The voting
--     script checks that atomically.
--
-- Uses: EPOCH NOW RUN_ID TOKEN

local MAX_TOKEN_AGE = 60000000 -- us

-- Reports whether the server has kept its data since the client read EPOCH from
-- KEYS[7]. An empty EPOCH (a persistent server) or RUN_ID is not checked.
local function epoch_matches()
  return EPOCH == '' or redis.call('GET', KEYS[7]) == EPOCH and
    (RUN_ID == '' or string.find(redis.call('INFO', 'server'), RUN_ID, 1, true) ~= nil)
end

local now, proposed = tonumber(NOW), tonumber(TOKEN)
local fence = tonumber(redis.call('GET', FENCE) or nil)
if not fence or not (fence > 0 and fence < 2 ^ 53) then -- missing or garbage
  fence = 0
end
local floor = fence > 0 and fence or now - MAX_TOKEN_AGE

-- Raises the fence and returns TOKEN. See next_token in server/token.lua.
local function next_token(fence_ttl, reserve)
  local highest = proposed + reserve
  if highest <= floor then -- a repair
    return TOKEN
  elseif highest > now then
    fence_ttl = string.format('%.0f', fence_ttl + math.ceil((highest - now) / 1000))
  end
  local text = reserve == '0' and TOKEN or string.format('%.0f', highest)
  local reply = redis.pcall('SET', FENCE, text, 'PX', fence_ttl)
  if reply.err then
    return nil, {err = reply.err .. ' (command SET)'}
  end
  return TOKEN
end
