-- lock.lua: the keys of a lock. Each script of a lock starts with this file.
--
-- KEYS[1]  lock       The holder's ID, as a plain string, SHARED while readers
--                     hold the lock, or PERMITS while it is a semaphore that is
--                     held. It expires with the lease, or with the last share.
-- KEYS[2]  fence      The last fencing token of this lock. It outlives the
--                     lock.
-- KEYS[3]  queue      Sorted set: the IDs of the waiters, by place.
-- KEYS[4]  waiters    Hash: the record of each waiter, by ID (see waiters.lua).
-- KEYS[5]  readers    Sorted set: the IDs of the readers, or of the permits of a
--                     semaphore, by the deadline of their shares (ms, server's
--                     time).
-- KEYS[6]  deadlines  Sorted set: the IDs of the waiters, by the time (ms,
--                     server's time) after which a waiter counts as dead.
--
-- Other programs can write to these keys, therefore:
--  1. A script checks the bounds of each number that it reads from a key.
--  2. The value SHARED, or PERMITS, alone proves nothing. Readers hold the lock
--     only if the set of readers is not empty either.
--  3. The set of readers means nothing while the lock has another value.

local LOCK, FENCE, QUEUE, WAITERS, READERS, DEADLINES = unpack(KEYS)
local SHARED = 'warlock:readers'
local FLOOR = 120000 -- ms: the floor lifetime, by which a fence outlives its lease
