-- time.lua reads the server time (us) into NOW. It is a string, because Lua
-- formats numbers of this size slowly and tostring would add an exponent. Scripts
-- include this file as late as possible; an uncontended release does not need it.
--
-- Defines: NOW clock micros seconds

local clock = redis.call('TIME')
local seconds, micros = clock[1], clock[2] .. '' -- some servers return numbers
if #micros < 6 then
  micros = string.sub('00000', #micros) .. micros
end
local NOW = seconds .. micros
