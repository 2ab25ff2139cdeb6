-- writer.lua decides whether the lock's value alone refuses a try. That is so if
-- it names another writer, unless that may be retaining the lock (see recall.lua).
-- The pattern is a cheap form of has_flag: the general path handles its false matches.
--
-- Uses: ID MAX_HOLDER PERMIT_MARKER READ_MARKER holder
-- Defines: other_writer

-- If the GET has failed, the general path reports that where it matters.
if holder and type(holder) == 'table' then
  holder = false
end
local other_writer = holder and holder ~= ID and #holder <= MAX_HOLDER and
  holder ~= READ_MARKER and holder ~= PERMIT_MARKER and not string.find(holder, '^:%d+r', 37)
