-- voter/renew.lua is renew.lua for one server of a quorum. It also raises the fence
-- to the lease's token, so that no vote return of the ID can remove the lease.

local RAISES_FENCE = true

--include renew.lua
