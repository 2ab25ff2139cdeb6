-- server/renew.lua is renew.lua for a single server. It leaves a lower fence alone,
-- because a release takes its own highest token as proof that nobody has come between.

local RAISES_FENCE = false

--include renew.lua
