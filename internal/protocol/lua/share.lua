-- share.lua: the shares of readers, and of those who hold a permit.
--
--  1. A share ends at its own deadline, whatever other readers do.
--  2. The lock and the set of readers expire with the last share. So a reader
--     that leaves or dies shortens no other share.
--  3. A permit is a share of a lock that has another value, and a limit. So readers and permits
--     exclude each other. The limit comes with each request, and is kept nowhere else.

-- The field of WAITERS with the ID of a holder that has the lock in use (see
-- busy.lua). No waiter has that ID.
local BUSY = 'busy'

-- Lets key live for at least ttl (ms) from now. Reports whether that took a PEXPIRE.
local function prolong(key, ttl)
  if redis.call('PTTL', key) < tonumber(ttl) then
    redis.call('PEXPIRE', key, ttl)
    return true
  end
end

-- Raises an error on a replica, which refuses every write. A replica's data may
-- be old: a script that writes nothing calls this before it says no.
local function only_on_master() lenient('ZREM', QUEUE, '') end

-- Returns the value of the lock if readers or permits hold it, and false otherwise.
local function is_shared(value)
  return (value == SHARED or value == PERMITS) and redis.call('ZCARD', READERS) > 0 and value
end

-- Drops some readers that are past their deadlines. Returns how many it
-- dropped. It calls ZREM even if there are none: a server at its memory limit
-- lets a script add data if the script's first write was a removal.
local function drop_expired(now)
  local now_ms = int(math.floor(now / 1000))
  local expired = redis.call('ZRANGEBYSCORE', READERS, '-inf', now_ms, 'LIMIT', 0, MOST_DROPPED)
  return redis.call('ZREM', READERS, '', unpack(expired))
end

-- Makes the lock, which must be SHARED, expire with its last share, or frees
-- the lock if all shares have ended. Reports whether readers still hold the
-- lock.
local function expire_with_readers(now)
  drop_expired(now)
  local last = redis.call('ZRANGE', READERS, -1, -1, 'WITHSCORES')[2]
  local left = last and math.min(last - math.floor(now / 1000), YEAR)
  if not left or left <= 0 then
    redis.call('DEL', LOCK)
    redis.call('UNLINK', READERS) -- the set may be large
    return false
  end
  redis.call('PEXPIRE', LOCK, int(left))
  redis.call('PEXPIRE', READERS, int(left))
  return true
end

-- Gives id a share of the lock, which must be SHARED, for ttl (ms) from now. It
-- never shortens a share that id has. It returns a server's error, and has
-- written nothing then.
local function give_share(id, ttl, now)
  local failed = redis.pcall('ZADD', READERS, 'GT', int(math.floor(now / 1000) + ttl), id)
  if type(failed) == 'table' then
    return {err = failed.err .. ' (command ZADD)'}
  end
  prolong(LOCK, ttl)
  prolong(READERS, ttl)
end

-- Lets others hold permits beside id, to which a version without semaphores has granted the lock
-- as to a writer. It returns a server's error, and has changed nothing then.
local function admit_others(id, ttl, now)
  redis.call('UNLINK', READERS)
  local failed = give_share(id, ttl, now)
  if not failed then
    redis.call('SET', LOCK, PERMITS, 'XX', 'KEEPTTL')
  end
  return failed
end

-- Takes back a grant of which id has not been told. Reports whether readers
-- still hold the lock.
local function revoke(id, reads, now)
  if not reads then
    redis.call('DEL', LOCK)
    return false
  end
  redis.call('ZREM', READERS, id)
  return expire_with_readers(now)
end
