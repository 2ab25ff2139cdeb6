-- scan.lua runs one SCAN. It has no keys.
--
-- ARGV   the cursor, the pattern, the count, and the database (see select.lua)
-- reply  that of SCAN

local DB = ARGV[4]
--include select.lua
return redis.call('SCAN', ARGV[1], 'MATCH', ARGV[2], 'COUNT', ARGV[3])
