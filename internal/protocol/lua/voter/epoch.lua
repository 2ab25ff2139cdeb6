-- voter/epoch.lua reads a quorum server's epoch record, and optionally replaces
-- it by compare-and-swap. A write that only raises the TTL succeeds whatever the client
-- expected, so that clients that raise it at once do not starve each other.
--
-- The record proves that the server has lost no data since it was written. After
-- FLUSHALL or a restart without data it is missing. After a restart from a copy
-- of the data it names a different run ID.
--
-- A missing record is first replaced with a unique mark, which does not parse as a
-- record. So a write that arrives after another loss does not find what it expects.
--
-- KEYS[1]  the epoch record, "run from ttl": while its run ID is run, the server
--          may vote from the time from (ms, server time) on, for leases with a
--          TTL of up to ttl (ms)
-- ARGV[1]  a channel on which to test the permission to publish
-- ARGV[2]  the expected record or mark
-- ARGV[3]  the new record, or "" to only read
-- ARGV[4]  the TTL of the record (ms), which every call refreshes
-- ARGV[5]  the database, see select.lua
-- reply    an array of 6
--          1. the resulting record or mark
--          2. the run ID, or "" if unknown
--          3. the uptime (s), or -1 if unknown
--          4. the server time (ms)
--          5. the PUBLISH error, or ""
--          6. the INFO error, or ""

local DB = ARGV[5]
--include select.lua
--include voter/covers.lua

local published = redis.pcall('PUBLISH', ARGV[1], '')
local info = redis.pcall('INFO', 'server')
local info_err = type(info) == 'table' and info.err or ''
info = type(info) == 'string' and info or ''

local time = redis.call('TIME')
local epoch = redis.call('GET', KEYS[1])
if not epoch then
  epoch = 'missing@' .. time[1] .. '.' .. time[2]
  if ARGV[3] == '' then -- a read may fail to set it: a persistent server needs no record
    redis.pcall('SET', KEYS[1], epoch, 'PX', ARGV[4])
  else
    redis.call('SET', KEYS[1], epoch, 'PX', ARGV[4])
  end
elseif ARGV[3] ~= '' and (epoch == ARGV[2] or covers(ARGV[3], epoch)) then
  redis.call('SET', KEYS[1], ARGV[3], 'PX', ARGV[4])
  epoch = ARGV[3]
else
  redis.call('PEXPIRE', KEYS[1], ARGV[4])
end
return {
  epoch, string.match(info, 'run_id:(%x+)') or '',
  tonumber(string.match(info, 'uptime_in_seconds:(%d+)') or -1),
  time[1] * 1000 + math.floor(time[2] / 1000),
  type(published) == 'table' and published.err or '', info_err,
}
