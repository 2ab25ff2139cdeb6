-- voter/covers.lua compares two epoch records (see epoch.lua). At least one must be valid.
--
-- Defines: covers

-- Reports whether record has the same run ID and quarantine as other, and at least its TTL.
local function covers(record, other)
  if record == other then
    return true
  end
  local run_and_from, ttl = string.match(record, '^(.*) (%d+)$')
  local other_run_and_from, other_ttl = string.match(other, '^(.*) (%d+)$')
  return run_and_from == other_run_and_from and tonumber(ttl) >= tonumber(other_ttl)
end
