-- probe.lua tests that notifications reach a subscriber, by publishing from the
-- server that would publish its grants.
--
-- KEYS[1]  the fence of a lock that the client waits for, or a quorum's epoch record. It
--          selects the cluster node, and unlike a lock's key, locate.lua may mark it
-- ARGV[1]  the subscriber's channel
-- reply    1
--
-- The message is "probe n", where n is the channel's subscriber count on this
-- server, or -1 if PUBSUB is denied.

local reply = redis.pcall('PUBSUB', 'NUMSUB', ARGV[1])
redis.call('PUBLISH', ARGV[1], 'probe ' .. (reply.err and -1 or reply[2]))
return 1
