-- voter/token.lua: a server of a quorum grants the lock only with the fencing
-- token that a client proposes.
--
-- KEYS[7]  memory: what this server says of its own memory, see memory.lua
--
-- Tokens rise for these reasons:
--  1. A server grants a token only above its fence, and the grant makes it the fence.
--     Any two majorities have a server in common.
--  2. The fence lives until the server's clock is past the fence's value, and the ttl,
--     by the floor lifetime. A server without a fence takes no token that is behind its
--     clock by more than SLACK, which is less. So clocks of clients do not matter.
--  3. A server that has forgotten its fence may not vote: see memory.lua. The script
--     itself looks for that, in the same step.
--
-- Uses: MEMORY NOW RUN TOKEN

local SLACK = 60000000 -- us

-- Reports whether this server has forgotten nothing since a client has read its MEMORY.
-- An empty memory says that it never forgets. RUN is the run ID, part of the memory;
-- empty: the server has none.
local function remembers()
  return MEMORY == '' or redis.call('GET', KEYS[7]) == MEMORY and
    (RUN == '' or string.find(redis.call('INFO', 'server'), RUN, 1, true) ~= nil)
end

local now, proposed = tonumber(NOW), tonumber(TOKEN)
local fence = tonumber(redis.call('GET', FENCE) or nil) -- 0: there is none
if not fence or not (fence > 0 and fence < 2 ^ 53) then -- not a number of ours
  fence = 0
end
local floor = fence > 0 and fence or now - SLACK -- tokens must be above it

-- Returns TOKEN, and raises the fence to it, as that of server/token.lua does.
local function next_token(fence_ttl, reserve)
  local highest = proposed + reserve
  if highest <= floor then -- of a refill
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
