-- lock.lua defines the keys of a lock. Scripts that take them include it first.
--
-- KEYS[1]  lock       String: the holder's ID, or a marker if the lock is shared
--                     (READ_MARKER for readers, PERMIT_MARKER for a semaphore).
--                     It expires with the lease, or with the last share.
-- KEYS[2]  fence      String: the last fencing token. It outlives the lock.
-- KEYS[3]  queue      Sorted set: waiter IDs, scored by position.
-- KEYS[4]  waiters    Hash: waiter ID to waiter record (see waiters.lua).
-- KEYS[5]  readers    Sorted set: the IDs that hold a share (a read lock or a
--                     permit), scored by expiry (ms, server time).
-- KEYS[6]  deadlines  Sorted set: waiter IDs, scored by the time after which the
--                     waiter is considered dead (ms, server time).
--
-- The last two arguments are always DB (see select.lua) and EXPECTED_KEYS (see
-- checkkeys.lua). They are removed here, so the scripts' headers do not list them.
--
-- Other programs can write to these keys, so:
--  1. Scripts check the range of every number that they read from a key.
--  2. A marker only means that the lock is shared if the readers set is not empty.
--  3. The readers set is ignored unless the lock's value is a marker.
--
-- Defines: ARGV DB DEADLINES EXPECTED_KEYS FENCE FENCE_LIFETIME KEYS LOCK MAX_HOLDER
-- Defines: PERMIT_MARKER PERMIT_TOKENS QUEUE READERS READ_MARKER WAITERS argc redis

local redis, KEYS, ARGV = redis, KEYS, ARGV -- locals are faster
local argc = #ARGV
local DB, EXPECTED_KEYS = ARGV[argc - 1], ARGV[argc]
ARGV[argc], ARGV[argc - 1] = nil, nil

local LOCK, FENCE, QUEUE, WAITERS, READERS, DEADLINES = unpack(KEYS)
local READ_MARKER = 'warlock:readers'
local PERMIT_MARKER = 'warlock:permits'
local PERMIT_TOKENS = '16' -- reserved above each permit's own
local MAX_HOLDER = 1024 -- bytes of the holder's ID in a refusal
local FENCE_LIFETIME = 120000 -- ms
