package protocol_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A crowd is a lock with many waiters or readers.
type crowd struct {
	name       string
	mode       string        // mode in the waiter records, or "" if the entries are readers
	age        time.Duration // time since the entries' last request; their TTL is an hour
	subscribed int           // 1 if they were subscribed, and so now count as dead
	leaving    bool          // their records are backdated by a TTL
	survivor   bool          // there is also a live reader, "holder"
}

var crowds = []crowd{
	{name: "live waiters", mode: "w"},
	{name: "expired waiters", mode: "w", age: 2 * time.Hour},
	{name: "unsubscribed waiters", mode: "w", subscribed: 1},
	{name: "leaving waiters", mode: "w", age: 10 * time.Minute, leaving: true},
	{name: "waiting readers", mode: "r"},
	{name: "unsubscribed waiting readers", mode: "r", subscribed: 1},
	{name: "readers", survivor: true},
	{name: "expired readers and a live one", age: 2 * time.Hour, survivor: true},
	{name: "expired readers", age: 2 * time.Hour},
}

// An operation is one script call on a crowd.
type operation struct {
	name string
	call func(c *crowdedLock) error
}

var operations = slices.Concat(
	acquisitions("try", protocol.Request{}),
	acquisitions("write", protocol.Request{Round: 1}),
	acquisitions("read", protocol.Request{Round: 1, Mode: protocol.Read}),
	acquisitions("permit", protocol.Request{Round: 1, Mode: protocol.Permit, Limit: 10}),
	releases("holder", func(*crowdedLock) string { return "holder" }),
	releases("entry", func(c *crowdedLock) string { return entry(c.n / 2) }),
	releases("unknown ID", func(*crowdedLock) string { return "new" }),
	[]operation{
		{"renew", func(c *crowdedLock) error { return c.lock.Extend(c.Context(), "holder", ttl) }},
		{"in-use", func(c *crowdedLock) error {
			return c.lock.ReportInUse(c.Context(), "holder", ttl)
		}},
		{"blocks", func(c *crowdedLock) error {
			_, err := c.lock.Blocks(c.Context(), "holder")
			return err
		}},
		{"minhold", func(c *crowdedLock) error {
			left := func() time.Duration { return time.Second }
			return c.lock.NewMinHoldRelease("holder", left).Try(c.Context())
		}},
	},
)

// acquisitions returns the operations that send r to a single server and to a
// voter, for both a held and a free lock.
func acquisitions(name string, r protocol.Request) []operation {
	r.ID, r.TTL, r.CheckSubscribed = "new", ttl, true
	all := []operation{{name, func(c *crowdedLock) error {
		_, err := c.lock.Acquire(c.Context(), r)
		return err
	}}}
	if r.Mode != protocol.Permit { // a quorum has no semaphores
		all = append(all, operation{name + ", voter", func(c *crowdedLock) error {
			b := protocol.Ballot{Request: r, Token: c.now.UnixMicro()}
			b.Position = b.Token
			_, err := c.lock.Vote(c.Context(), b)
			return err
		}})
	}
	for _, held := range all {
		all = append(all, operation{held.name + ", free", func(c *crowdedLock) error {
			c.s.Do("DEL", key)
			return held.call(c)
		}})
	}
	return all
}

func releases(who string, id func(*crowdedLock) string) []operation {
	return []operation{
		{"release by " + who, func(c *crowdedLock) error {
			return c.lock.NewRelease(id(c)).Try(c.Context())
		}},
		{"vote return by " + who, func(c *crowdedLock) error {
			r := protocol.Request{ID: id(c), TTL: ttl}
			_, err := c.lock.ReturnVote(c.Context(), protocol.VoteReturn{Request: r})
			return err
		}},
	}
}

// A crowdedLock is a crowd of n entries loaded into a server.
type crowdedLock struct {
	testing.TB
	crowd
	s    *redistest.Server
	lock *protocol.Lock
	n    int
	now  time.Time
}

// build repositions the data in s with the crowd. Operations use client.
func (k crowd) build(tb testing.TB, s *redistest.Server, client *redis.Client, n int) *crowdedLock {
	lock, err := protocol.New(direct(client), key)
	if err != nil {
		tb.Fatal(err)
	}
	c := &crowdedLock{TB: tb, crowd: k, s: s, lock: lock, n: n, now: time.Now()}
	s.Do("FLUSHALL", "ASYNC")
	c.fill(0, n)
	if k.mode == "" {
		s.Do("COPY", readers, "backup")
	}
	return c
}

func entry(i int) string { return id(i%1000, i) }

// fillScript adds the entries from ARGV[1] up to but excluding ARGV[2], in order.
const fillScript = `
local queue, waiters, deadlines, readers = unpack(KEYS)
local from, to, position, deadline, record = unpack(ARGV)
local positions, ends, records = {}, {}, {}
for i = tonumber(from), to - 1 do
  local id, n = string.format('%08x-0000-4000-8000-000000000000:%d', i % 1000, i), #ends
  positions[n + 1], positions[n + 2] = position + i, id
  ends[n + 1], ends[n + 2] = deadline + i, id
  records[n + 1], records[n + 2] = id, record
end
redis.call('ZADD', record == '' and readers or deadlines, unpack(ends))
if record ~= '' then
  redis.call('ZADD', queue, unpack(positions))
  redis.call('HSET', waiters, unpack(records))
end`

func (c *crowdedLock) fill(from, to int) {
	lastSeen, record := c.now.Add(-c.age), ""
	if c.mode != "" {
		dated := lastSeen
		if c.leaving {
			dated = dated.Add(-time.Hour)
		}
		record = fmt.Sprint(dated.UnixMicro(), " 3600000 1 0 ", c.subscribed, " ", c.mode)
	}
	const batch = 3000 // unpack takes fewer than 8000 values
	for ; from < to; from += batch {
		c.s.Do("EVAL", fillScript, 4, queue, waiters, deadlines, readers, from, min(to, from+batch),
			lastSeen.Add(-time.Second).UnixMicro(), lastSeen.Add(time.Hour).UnixMilli(), record)
	}
}

// reset undoes the previous operation. An operation changes only a few entries at
// the head and the one that it names, so this is much cheaper than rebuilding.
func (c *crowdedLock) reset() {
	const head, life = 200, 7200_000
	value, unused, used := "holder", []any{readers}, []string{queue, waiters, deadlines}
	if c.mode == "" {
		value, unused, used = "warlock:readers", []any{queue, waiters, deadlines}, []string{readers}
		if c.s.Do("ZCARD", readers).(int64) < int64(c.n/2) {
			c.s.Do("COPY", "backup", readers, "REPLACE")
		}
	}
	c.s.Do(append([]any{"UNLINK", fence}, unused...)...)
	c.s.Do("SET", key, value, "PX", life)
	c.fill(0, head)
	c.fill(c.n/2, c.n/2+1)
	for _, k := range used {
		remove, count := "ZREM", "ZCARD"
		if k == waiters {
			remove, count = "HDEL", "HLEN"
		}
		c.s.Do(remove, k, "new", "holder", "busy")
		c.s.Do("PEXPIRE", k, life)
		if n := c.s.Do(count, k); n != int64(c.n) {
			c.Fatalf("%s: %s has %d entries after a reset, want %d", c.name, k, n, c.n)
		}
	}
	if c.survivor {
		c.s.Do("ZADD", readers, c.now.Add(90*time.Minute).UnixMilli(), "holder")
	}
}

// run runs a and ignores ErrNotHeld.
func (c *crowdedLock) run(a operation) {
	if err := a.call(c); err != nil && !errors.Is(err, protocol.ErrNotHeld) {
		c.Fatalf("%s among %d %s: %v", a.name, c.n, c.name, err)
	}
}
